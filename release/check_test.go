package main

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

func TestTypeCheckCoversEveryPlatform(t *testing.T) {
	for _, p := range platforms {
		source := t.TempDir()
		err := os.CopyFS(source, fstest.MapFS{
			"go.mod":            {Data: []byte("module example\n\ngo 1.26\n")},
			"cmd/cleat/main.go": {Data: []byte("package main\n\nimport _ \"example/lib\"\n\nfunc main() {}\n")},
			"lib/lib.go":        {Data: []byte("package lib\n")},

			"lib/bad_" + p.os + "_" + p.arch + ".go": {Data: []byte("package lib\n\nfunc f() { missing() }\n")},
		})
		if err != nil {
			t.Fatal(err)
		}
		err = typeCheck(source)
		if err == nil || !strings.Contains(err.Error(), "does not compile for "+p.String()) {
			t.Errorf("an error only on %s: %v", p, err)
		}
	}
}
