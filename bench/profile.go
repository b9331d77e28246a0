//go:build linux

package main

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"
)

// profiler collects the servers' CPU profiles during the measurements, for profile-guided optimization.
type profiler struct {
	dir     string
	running sync.WaitGroup
	mu      sync.Mutex
	err     error
}

// start profiles the servers for the given time, rounded up to a second.
func (p *profiler) start(addrs []string, length time.Duration) {
	for _, addr := range addrs {
		p.running.Go(func() {
			err := p.fetch(fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%.0f", addr, math.Ceil(length.Seconds())))
			p.mu.Lock()
			defer p.mu.Unlock()
			p.err = errors.Join(p.err, err)
		})
	}
}

func (p *profiler) fetch(url string) error {
	response, err := http.Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, response.Status)
	}
	f, err := os.CreateTemp(p.dir, "*.pprof")
	if err != nil {
		return err
	}
	_, err = io.Copy(f, response.Body)
	return errors.Join(err, f.Close())
}

// merge writes the sum of all profiles.
func (p *profiler) merge(path string) error {
	profiles, err := filepath.Glob(filepath.Join(p.dir, "*.pprof"))
	if err := errors.Join(p.err, err); err != nil {
		return err
	}
	pprof := exec.Command("go", append([]string{"tool", "pprof", "-proto", "-symbolize=none", "-output", path}, profiles...)...)
	pprof.Stderr = os.Stderr
	return pprof.Run()
}
