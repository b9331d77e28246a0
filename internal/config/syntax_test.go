package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A byte order mark in a file or an included file changes neither the values, the digest nor the messages.
func TestByteOrderMarks(t *testing.T) {
	t.Chdir(t.TempDir())
	load := func(mainMark, includedMark, included string) string {
		for name, text := range map[string]string{
			"etc/main.conf": mainMark + "# include nothing\ninclude '../common/a.conf'\n",
			"common/a.conf": "jetstream { include b.conf }\n",
			"common/b.conf": includedMark + included,
		} {
			if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		flags, err := ParseFlags("cleat", []string{"-c", "etc/main.conf"})
		if err != nil {
			t.Fatal(err)
		}
		c, err := Load(flags)
		if err != nil {
			return err.Error()
		}
		return c.JetStream.Domain + " " + c.Digest
	}
	const mark = "\ufeff"
	for included, want := range map[string]string{
		"# comment\ndomain: hub\n": "hub sha256:",
		"\nnonsense: 1\n":          "common/b.conf:2:1: unknown field",
		"domain: {\n":              "error parsing include file",
		"include missing.conf\n":   "error parsing include file",
	} {
		plain := load("", "", included)
		if !strings.HasPrefix(plain, want) {
			t.Errorf("%q: got %s, want %s", included, plain, want)
		}
		for _, marks := range [][2]string{{mark, ""}, {"", mark}, {mark, mark}} {
			if got := load(marks[0], marks[1], included); got != plain {
				t.Errorf("%q with marks %q: got %s, want %s", included, marks, got, plain)
			}
		}
	}
	if got := load("", "\xff\xfe", "a\x00"); !strings.HasPrefix(got, "common/b.conf: the file is in UTF-16") {
		t.Error(got)
	}
}
