package setup

import (
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestOnlyNewDirectoriesRetainAWeek(t *testing.T) {
	const (
		week = "by a week, record who wrote what, and drop old delete markers.\n  buckets: [ { match: \"*\", retain: 7d,"
		day  = "by a day, record who wrote what, and drop old delete markers.\n  buckets: [ { match: \"*\", retain: 24h,"
	)
	for name, steps := range map[string][2]Options{
		"hosts":      {{Hosts: hosts}, {Hosts: []string{"n4.example.com"}}},
		"kubernetes": {{Kubernetes: onKubernetes}, {Kubernetes: Kubernetes{Servers: 5}}},
	} {
		for _, want := range []string{week, day} {
			dir := filepath.Join(t.TempDir(), "prod")
			run(t, dir, steps[0], time.Now())
			if want == day { // Make it a directory of version 0.7.
				d, err := openDirectory(dir)
				if err != nil {
					t.Fatal(err)
				}
				d.state.Week = false
				for file, text := range files(dir) {
					if path.Base(file) == serverFile {
						d.derive(file, public, []byte(strings.Replace(text, week, day, 1)))
					}
				}
				if err := d.commit(); err != nil {
					t.Fatal(err)
				}
				if err := Check(dir, time.Now()); err != nil {
					t.Errorf("%s: %v", name, err)
				}
			}
			all, _ := run(t, dir, steps[1], time.Now())
			found := 0
			for file, text := range all {
				if strings.HasPrefix(path.Base(file), serverFile) {
					found++
					if !strings.Contains(text, want) {
						t.Errorf("%s: want %q in %s:\n%s", name, want, file, text)
					}
				}
			}
			if found == 0 {
				t.Errorf("%s: no %s", name, serverFile)
			}
		}
	}
}
