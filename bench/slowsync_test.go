//go:build linux

package main

import (
	"path/filepath"
	"testing"
	"time"
)

func TestSyncsAreDelayed(t *testing.T) {
	const delay = 300 * time.Millisecond
	dir, began := t.TempDir(), time.Now()
	s, err := startServer([]string{"sync", "."}, dir, filepath.Join(dir, "log"), delay)
	if err != nil {
		t.Fatal(err)
	}
	s.AwaitExit(t, 0)
	if took := time.Since(began); took < delay {
		t.Errorf("an fsync took %s", took)
	}
}
