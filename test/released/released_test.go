package released

import (
	"flag"
	"os"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/suites"
)

var makeVersion = flag.String("make", "", "build the release with this `version`, write its archives, and test only those")

// sample identifies one archive.
type sample struct {
	suites.Release
	encrypted bool
	clustered bool
}

func samples() (all []sample) {
	for _, r := range suites.Releases() {
		all = append(all, sample{Release: r})
		if r.Version != "0.1" { // It had no encryption.
			all = append(all, sample{Release: r, encrypted: true})
		}
	}
	return all
}

func (s sample) name() string {
	switch {
	case s.encrypted:
		return s.Version + "-encrypted"
	case s.clustered:
		return s.Version + "-cluster"
	}
	return s.Version
}

func (s sample) archive() string { return "testdata/" + s.name() + ".tar.zst" }

// unpack extracts the sample's archive into a temporary directory.
func (s sample) unpack(t *testing.T) (dir string) {
	archive, err := os.ReadFile(s.archive())
	if err != nil {
		t.Fatalf("%v; create it with: go test ./test/released -make %s", err, s.Version)
	}
	return unpack(t, archive)
}

func TestReleasedData(t *testing.T) {
	selected := slices.DeleteFunc(samples(), func(s sample) bool { return *makeVersion != "" && s.Version != *makeVersion })
	if len(selected) == 0 {
		t.Fatalf("test/suites/releases.txt lacks version %s", *makeVersion)
	}
	command, err := process.Command()
	must(t, err)
	for _, sample := range selected {
		t.Run(sample.name(), func(t *testing.T) {
			if *makeVersion != "" {
				makeArchive(t, sample)
			}
			t.Parallel()
			s := &site{T: t, binary: command[0], dir: sample.unpack(t)}
			s.start(s.dir, sample.encrypted)
			s.replay(opened)
			s.replay(written)
			s.server.Kill()
			s.resume()
			s.replay(reopened)
			must(t, s.server.Stop())
			s.start(t.TempDir(), false)
			s.replay(restored)
		})
	}
}

// Every clone carries the archives.
func TestArchivesAreSmall(t *testing.T) {
	files, err := os.ReadDir("testdata")
	must(t, err)
	var total int64
	for _, file := range files {
		info, err := file.Info()
		must(t, err)
		total += info.Size()
	}
	if total >= 4e6 {
		t.Errorf("testdata has %d bytes, want less than 4 MB", total)
	}
}
