package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/google/licensecheck"
)

// legal lists the names of the license files that must ship with the program.
var legal = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice)([.-].*)?$`)

// licences lists the modules that the program links on any platform and the console's packages, followed by their license
// texts. An unrecognized license fails the release, so that a maintainer reviews it.
func (r *release) licences() ([]byte, error) {
	modules := map[string]string{} // directory by name and version
	for _, p := range platforms {
		cmd := exec.Command("go", "list", "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}}\t{{.Dir}}{{end}}{{end}}", "./cmd/cleat")
		cmd.Dir, cmd.Stderr = r.source, os.Stderr
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS="+p.os, "GOARCH="+p.arch)
		out, err := cmd.Output()
		if err != nil {
			return nil, fmt.Errorf("list the dependencies: %w", err)
		}
		for line := range strings.Lines(string(out)) {
			if name, dir, ok := strings.Cut(strings.TrimSpace(line), "\t"); ok {
				modules[name] = dir
			}
		}
	}
	goroot, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return nil, err
	}
	modules["the Go standard library"] = strings.TrimSpace(string(goroot))

	var list, texts bytes.Buffer
	fmt.Fprintf(&list, "cleat %s is under the Apache License 2.0. It contains:\n\n", r.version)
	var names []string
	for name := range modules {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		kinds, text, err := licence(modules[name])
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		addLicense(&list, &texts, name, strings.Join(kinds, ", "), text)
	}
	if err := r.addConsoleLicenses(&list, &texts); err != nil {
		return nil, err
	}
	return append(list.Bytes(), texts.Bytes()...), nil
}

// licence reads and identifies the license files in a module's directory.
func licence(dir string) (kinds []string, text []byte, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, nil, err
	}
	for _, e := range entries {
		if e.IsDir() || !legal.MatchString(e.Name()) {
			continue
		}
		data, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, nil, err
		}
		text = append(append(text, data...), '\n')
		for _, m := range licensecheck.Scan(data).Match {
			if !slices.Contains(kinds, m.ID) {
				kinds = append(kinds, m.ID)
			}
		}
	}
	if len(kinds) == 0 {
		return nil, nil, fmt.Errorf("no known licence in %s", dir)
	}
	return kinds, text, nil
}
