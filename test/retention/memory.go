package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

// memory is one sample, in bytes, summed over the servers.
type memory struct {
	resident int64 // includes Pebble's block cache and memtables
	heap     int64 // see heapGoal
	disk     int64 // the data directories
}

func sampleMemory(all []*process.Server) (m memory, err error) {
	for _, s := range all {
		resident, _ := process.RSS(s.Pid())
		heap, err := heapGoal(s)
		if err != nil {
			return m, err
		}
		disk, err := diskBytes(s.Dir)
		if err != nil {
			return m, err
		}
		m.resident, m.heap, m.disk = m.resident+resident, m.heap+heap, m.disk+disk
	}
	return m, nil
}

// heapGoal returns the heap size at which the server's next garbage collection ends. The runtime derives it from the
// live heap at the last collection, so unlike the heap in use, it does not depend on the moment of the sample.
func heapGoal(s *process.Server) (int64, error) {
	const metric = "go_memstats_next_gc_bytes "
	response, err := (&http.Client{Timeout: time.Minute}).Get("http://" + s.HTTP + "/metrics")
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, metric); ok {
			n, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			return int64(n), err
		}
	}
	return 0, fmt.Errorf("%s has no metric %s", s.HTTP, metric)
}

func diskBytes(dir string) (total int64, err error) {
	err = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			total += info.Size()
		} else if !errors.Is(err, fs.ErrNotExist) { // The server removes files meanwhile.
			return err
		}
		return nil
	})
	return total, err
}
