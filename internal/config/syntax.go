package config

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/conf"

	"github.com/cleatkv/cleat/internal/sys/wholefile"
)

// parseSources parses a configuration file and the files that it includes. It checks only the syntax.
func parseSources(files []source) (root value, digest string, err error) {
	switch path := files[0].path; {
	case !slices.ContainsFunc(files, func(f source) bool { return f.marked }):
		m, digest, err := conf.ParseFileWithChecksDigest(path)
		return value{raw: m, at: place{file: path}}, digest, err
	case len(files) == 1:
		return readText(path, files[0].text)
	}
	return readCopies(files)
}

// source is one file of a configuration.
type source struct {
	path   string
	text   string // without the byte-order mark, which the parser rejects
	marked bool   // it had one
	read   bool
}

// readSources reads a configuration file and all files that it includes. It skips unreadable files, because the parser
// reports them later.
func readSources(path string) ([]source, error) {
	files := []source{{path: path}}
	for i := 0; i < len(files); i++ {
		f := files[i]
		if info, err := os.Stat(f.path); err != nil || !info.Mode().IsRegular() {
			continue // A pipe can be read only once.
		}
		data, err := wholefile.ReadText(f.path)
		if errors.Is(err, wholefile.ErrTooLarge) {
			return nil, err
		}
		f.read = err == nil
		f.text, f.marked = strings.CutPrefix(string(data), "\ufeff")
		if strings.HasPrefix(f.text, "\xff\xfe") || strings.HasPrefix(f.text, "\xfe\xff") {
			return nil, fmt.Errorf("%s: the file is in UTF-16: save it as UTF-8", f.path)
		}
		files[i] = f
		for _, m := range tokenSyntax.FindAllStringSubmatch(f.text, -1) {
			next := filepath.Join(filepath.Dir(f.path), strings.Trim(m[1], `"'`))
			if m[1] != "" && !slices.ContainsFunc(files, func(f source) bool { return f.path == next }) {
				files = append(files, source{path: next})
			}
		}
	}
	return files, nil
}

// readText parses the text of a single configuration file. It is for a file that starts with a byte-order mark, which
// the parser rejects, so text is given without the mark.
func readText(path string, text string) (root value, digest string, err error) {
	m, err := conf.ParseWithChecks(text)
	if err != nil {
		return value{}, "", fmt.Errorf("%s: %w", path, err)
	}
	plain, err := json.Marshal(m)
	if err != nil {
		return value{}, "", err
	}
	return value{raw: m, at: place{file: path}}, fmt.Sprintf("sha256:%x", sha256.Sum256(append(plain, '\n'))), nil
}

// readCopies writes the files, without their byte-order marks, to a private temporary directory and parses them there.
// Copies are needed because the parser opens included files itself. Positions and errors name the original files.
func readCopies(files []source) (root value, digest string, err error) {
	dir, err := os.MkdirTemp("", "cleat-config-")
	if err != nil {
		return value{}, "", fmt.Errorf("%s: cannot make temporary copies of the configuration files to strip their byte-order marks: %w", files[0].path, err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	var names []string // pairs of copy and original
	for _, f := range files {
		abs, err := filepath.Abs(f.path)
		if err != nil {
			return value{}, "", err
		}
		to := filepath.Join(dir, abs)
		names = append(names, to, f.path)
		if !f.read {
			continue
		}
		if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o700), os.WriteFile(to, []byte(f.text), 0o600)); err != nil {
			return value{}, "", err
		}
	}
	original := strings.NewReplacer(names...)
	m, digest, err := conf.ParseFileWithChecksDigest(names[0])
	if err != nil {
		return value{}, "", errors.New(original.Replace(err.Error()))
	}
	return value{raw: relocate(m, original), at: place{file: files[0].path}}, digest, nil
}

// relocated is a parsed value under another file name.
type relocated struct {
	placed
	value any
	file  string
}

func (r relocated) Value() any         { return r.value }
func (r relocated) SourceFile() string { return r.file }

// relocate rewrites the source file names that a parsed value and its nested values carry, so that errors name the
// original files instead of their temporary copies.
func relocate(v any, names *strings.Replacer) any {
	switch v := v.(type) {
	case placed:
		return relocated{v, relocate(v.Value(), names), names.Replace(v.SourceFile())}
	case []any:
		for i := range v {
			v[i] = relocate(v[i], names)
		}
	case map[string]any:
		for k := range v { // order: each is replaced independently
			v[k] = relocate(v[k], names)
		}
	}
	return v
}
