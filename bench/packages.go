//go:build linux

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

// packageLanguage is a language whose package is compared with its official client, by a program in the directory packages.
type packageLanguage struct {
	title, interpreter, program string
}

var packageLanguages = []packageLanguage{{"Python", "bin/venv/bin/python3", "main.py"}, {"JavaScript", "node", "main.mjs"}}

// packagesWorkload needs "make deps".
func packagesWorkload() *workload {
	w := &workload{name: "packages", servers: 3, keys: keySpace, without: append([]kind{baseline}, peers...)}
	for _, l := range packageLanguages {
		for _, name := range []string{"get", "put", "view", "session"} {
			w.steps = append(w.steps, step{l.title + "-" + name, func(t *trial) (metrics, error) { return l.measure(t, name) }})
		}
	}
	return w
}

func packagesTable() table {
	t := table{name: "packages"}
	for _, l := range packageLanguages {
		step := "packages/" + l.title
		t.rows = append(t.rows,
			newRow(l.title+": gets, times the official client's speed", step+"-get", speedup),
			newRow(l.title+": puts, times its speed", step+"-put", speedup),
			newRow(l.title+": load of a view, times the speed of its watch", step+"-view", speedup),
			newRow(l.title+": requests for 50 touches of a session at once", step+"-session", requests),
			newRow(l.title+": revisions that they store", step+"-session", revisions))
	}
	return t
}

func (l packageLanguage) measure(t *trial, name string) (metrics, error) {
	dir, err := os.MkdirTemp(t.cluster.dir, "packages")
	if err == nil {
		err = installPackages(t.root, dir)
	}
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	interpreter := l.interpreter
	if filepath.Base(interpreter) != interpreter {
		interpreter = filepath.Join(t.root, interpreter)
	}
	cmd := exec.CommandContext(ctx, interpreter, filepath.Join(dir, l.program), t.cluster.clients[0], bucket, name, fmt.Sprint(t.length.Seconds()))
	cmd.Env = append(os.Environ(), "PYTHONPATH="+filepath.Join(t.root, "clients/python/src"))
	out, err := process.Output(cmd)
	if err != nil {
		return nil, fmt.Errorf("run the %s program, which needs make deps: %w", l.title, err)
	}
	var figures struct{ Speedup, Requests, Revisions float64 }
	err = json.Unmarshal([]byte(out), &figures)
	return metrics{speedup: figures.Speedup, requests: figures.Requests, revisions: figures.Revisions}, err
}

// installPackages copies the programs to a directory in which Node.js finds their imports.
func installPackages(root, dir string) error {
	if err := os.CopyFS(dir, os.DirFS(filepath.Join(root, "bench/packages"))); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(dir, "node_modules/@cleatkv"), 0o700); err != nil {
		return err
	}
	for link, target := range map[string]string{"@cleatkv/client": "clients/js-client", "@nats-io": "compat/js/node_modules/@nats-io"} {
		if err := os.Symlink(filepath.Join(root, target), filepath.Join(dir, "node_modules", link)); err != nil {
			return err
		}
	}
	return nil
}
