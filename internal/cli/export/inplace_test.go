//go:build linux

package export

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/test/effort"
)

// newInPlaceSite returns an existing directory with the entries of a listing.
func newInPlaceSite(t *testing.T, entries string) *site {
	s := newSite(t)
	s.Dir, s.InPlace = true, true
	s.must(os.Mkdir(s.Path, 0o755))
	s.must(os.Chmod(s.Path, 0o755))
	s.add(entries)
	return s
}

// add creates the entries of a listing, which has the words DIRECTORY/, FILE=TEXT, EXECUTABLE=TEXT* and LINK>TARGET.
func (s *site) add(entries string) {
	s.t.Helper()
	for word := range strings.FieldsSeq(entries) {
		if name, target, ok := strings.Cut(word, ">"); ok {
			s.must(os.Symlink(target, s.at(name)))
		} else if name, text, ok := strings.Cut(word, "="); ok {
			s.must(os.WriteFile(s.at(name), []byte(text), 0o644))
		} else {
			s.must(os.Mkdir(s.at(word), 0o755))
		}
	}
}

func (s *site) at(name string) string { return filepath.Join(s.Path, name) }

func parseTree(entries string) *Content {
	tree := archive.Tree{}
	for word := range strings.FieldsSeq(entries) {
		name, text, file := strings.Cut(word, "=")
		if text, executable := strings.CutSuffix(text, "*"); executable {
			tree[name] = archive.Entry{Kind: archive.Executable, Data: []byte(text)}
		} else if file {
			tree[name] = archive.Entry{Kind: archive.File, Data: []byte(text)}
		} else {
			tree[strings.TrimSuffix(name, "/")] = archive.Entry{Kind: archive.Directory}
		}
	}
	return &Content{Tree: tree}
}

func (s *site) listing(dir string) string {
	var words []string
	s.must(archive.Walk(dir, func(name string, info fs.FileInfo) error {
		data, _ := os.ReadFile(filepath.Join(dir, name))
		switch target, _ := os.Readlink(filepath.Join(dir, name)); {
		case name == innerState:
			return fs.SkipDir
		case target != "":
			name += ">" + target
		case info.IsDir():
			name += "/"
		case info.Mode()&0o100 != 0:
			name += "=" + string(data) + "*"
		default:
			name += "=" + string(data)
		}
		words = append(words, name)
		return nil
	}))
	return strings.Join(words, " ")
}

func (s *site) has(want string) {
	s.t.Helper()
	if got := s.listing(s.Path); got != want {
		s.t.Errorf("the directory has %q, want %q", got, want)
	}
}

func (s *site) merges(tree, want string) {
	s.t.Helper()
	before := s.listing(s.Path)
	changed, err := s.Replace(parseTree(tree))
	s.must(err)
	if changed != (before != want) {
		s.t.Errorf("changed is %t from %q to %q", changed, before, want)
	}
	s.has(want)
}

func (s *site) stat(name string) fs.FileInfo {
	s.t.Helper()
	info, err := os.Lstat(s.at(name))
	s.must(err)
	return info
}

func (s *site) hasMode(name string, want fs.FileMode) {
	s.t.Helper()
	if got := s.stat(name).Mode().Perm(); got != want {
		s.t.Errorf("%s has mode %s, want %s", name, got, want)
	}
}

// try installs a content as a watch with --revert does.
func (s *site) try(c, accepted *Content) {
	s.t.Helper()
	f := s.File
	f.Before = func() error {
		_, err := s.SaveFallback(c, accepted, 7)
		return err
	}
	_, err := f.Replace(c)
	s.must(err)
}

func (s *site) revert() {
	s.t.Helper()
	_, err := s.RestoreFallback()
	s.must(err)
	if changed, err := s.RestoreFallback(); changed || err != nil {
		s.t.Errorf("a second restore returns %t, %v", changed, err)
	}
}

func TestInPlaceKeepsOtherFiles(t *testing.T) {
	s := newInPlaceSite(t, "a=old equal=1 link>a other=mine")
	dir, equal := s.stat("."), s.stat("equal")
	s.merges("a=1 d/ d/x=1 equal=1", "a=1 d/ d/x=1 equal=1 link>a other=mine")
	if !os.SameFile(dir, s.stat(".")) || !os.SameFile(equal, s.stat("equal")) {
		t.Error("an inode has changed without need")
	}
	s.add("d/cache=mine")
	if n := s.OtherFiles(); n == nil || *n != 3 {
		t.Errorf("other files: %v", n)
	}
	s.merges("a=2", "a=2 d/ d/cache=mine link>a other=mine")
	s.add("equal=mine") // The name was the export's once.
	s.must(os.Remove(s.at("d/cache")))
	s.merges("a=2", "a=2 equal=mine link>a other=mine")
	s.merges("", "equal=mine link>a other=mine")
}

func TestInPlaceChangesTypes(t *testing.T) {
	s := newInPlaceSite(t, "")
	s.merges("a=1 b/ b/c/ b/c/d=1", "a=1 b/ b/c/ b/c/d=1")
	s.merges("a/ a/x=1 b=1", "a/ a/x=1 b=1")
	s.add("a/other=mine")
	s.refuses(parseTree("a=2 b=2").Tree, errInTheWay)
	s.refuses(parseTree(".cleat/ b=2").Tree, errReserved)
	s.has("a/ a/other=mine a/x=1 b=1")
}

func TestInPlaceFollowsNoLink(t *testing.T) {
	s, outside := newInPlaceSite(t, ""), t.TempDir()
	s.merges("gone/ gone/x=1", "gone/ gone/x=1")
	s.must(os.WriteFile(filepath.Join(outside, "x"), []byte("outside"), 0o600))
	s.must(os.RemoveAll(s.at("gone")))
	s.add(fmt.Sprintf("d>%s/x f>%[1]s/x gone>%[1]s", outside))
	s.merges("d/ d/x=1 f=1", "d/ d/x=1 f=1 gone>"+outside)
	s.must(os.RemoveAll(s.at(innerState)))
	s.add(innerState + ">" + outside)
	s.refuses(treeOf("2", "f"), syscall.ENOTDIR)
	if got := s.listing(outside); got != "x=outside" {
		t.Errorf("outside is %q", got)
	}
}

func TestInPlaceKeepsOwnersAndModes(t *testing.T) {
	s := newInPlaceSite(t, "key=0 private/ run=0")
	s.must(errors.Join(os.Chmod(s.at("key"), 0o400), os.Chmod(s.at("run"), 0o640), os.Chmod(s.at("private"), 0o710)))
	if os.Getuid() == 0 {
		s.must(errors.Join(os.Chown(s.at("key"), 12, 34), os.Chown(s.at("private"), 56, 78)))
	}
	key := s.stat("key")
	const first = "key=1 new=1 private/ private/new=1 run=1*"
	s.merges(first, first)
	for name, mode := range map[string]fs.FileMode{"key": 0o400, "run": 0o750, "new": 0o644, "private": 0o710, "private/new": 0o600, innerState: 0o755} {
		s.hasMode(name, mode)
	}
	s.try(parseTree("run=1"), nil)
	s.hasMode("run", 0o640)
	s.revert()
	s.has(first)
	s.hasMode("key", 0o400)
	s.hasMode("private", 0o710)
	if !sameOwner(key, s.stat("key")) || !sameOwner(s.stat("private"), s.stat("private/new")) {
		t.Error("a file has the wrong owner")
	}
}

func TestInPlaceKeepsAnEmptiedPrivateDirectory(t *testing.T) {
	const full = "d/ d/open/ d/plain/ d/tls/ d/tls/key=1 d/tls/sub/"
	restrictions := []func(string) error{func(dir string) error { return os.Chmod(dir, 0o700) }}
	if os.Geteuid() == 0 {
		restrictions = append(restrictions, func(dir string) error { return os.Chown(dir, 12, -1) },
			func(dir string) error { return os.Chown(dir, -1, 34) })
	}
	s := newInPlaceSite(t, "")
	for _, restrict := range restrictions {
		s.must(s.EndTrial())
		s.merges("d/ d/open/ d/tls/", "d/ d/open/ d/tls/")
		s.must(errors.Join(restrict(s.at("d/tls")), os.Chmod(s.at("d/open"), 0o775)))
		private := s.stat("d/tls")
		s.merges(full, full)
		s.merges("", "d/ d/tls/")
		s.merges("", "d/ d/tls/")
		for _, file := range []string{"d=1", "d/ d/tls=1"} {
			s.try(parseTree(file), parseTree(""))
			s.has(file)
			s.revert()
		}
		s.merges(full, full)
		if now := s.stat("d/tls"); now.Mode() != private.Mode() || !sameOwner(now, private) {
			t.Errorf("the directory has lost its access rights: %s", now.Mode())
		}

		for _, file := range []string{"d=1", "d/ d/tls=1"} {
			s.must(s.EndTrial())
			s.merges(file, file)
			s.try(parseTree(full), nil)
			s.must(restrict(s.at("d/tls")))
			s.revert()
			s.has(file)
		}
	}
}

func TestInPlaceChecksACopy(t *testing.T) {
	s := newInPlaceSite(t, "other=mine relative>a up>../beside")
	s.add("absolute>" + s.at("a"))
	s.must(syscall.Mkfifo(s.at("pipe"), 0o600))
	s.try(parseTree("a=1 b=1"), nil)
	var seen string
	bad := errors.New("bad")
	s.Check = func(candidate string) error {
		seen = s.listing(candidate)
		return errors.Join(os.WriteFile(filepath.Join(candidate, "other"), nil, 0o600), bad)
	}
	s.refuses(treeOf("2", "a", "c"), bad)
	if want := "a=2 absolute>a c=2 other=mine relative>a up>" + s.at("../beside"); seen != want {
		t.Errorf("the check saw %q, want %q", seen, want)
	}
	s.must(os.Remove(s.at("pipe")))
	s.has("a=1 absolute>" + s.at("a") + " b=1 other=mine relative>a up>../beside")
	if beside, _ := os.ReadDir(filepath.Dir(s.Path)); len(beside) != 1 {
		t.Errorf("the check has left %v", beside)
	}
}

func TestInPlaceCompletesAnInterruptedChange(t *testing.T) {
	s := newInPlaceSite(t, "other=mine")
	s.merges("a=1 b=1 c=1 gone=1", "a=1 b=1 c=1 gone=1 other=mine")
	interrupt := func(tree, want string) {
		t.Helper()
		f := s.File
		f.Before = func() error { return os.Remove(s.at(stagedName(1))) }
		if changed, err := f.Replace(parseTree(tree)); !changed || err == nil {
			t.Fatalf("got %t, %v", changed, err)
		}
		s.has(want)
	}
	interrupt("a=2 b=2 c=2", "a=2 b=1 c=1 gone=1 other=mine")
	s.Complete()
	s.has("a=2 b=2 c=2 other=mine")
	interrupt("added=3 b=3", "a=2 added=3 b=2 c=2 other=mine")
	s.merges("c=4", "c=4 other=mine")
	if left := s.listing(s.at(innerState)); !strings.HasPrefix(left, "lock= names=c sums=") {
		t.Errorf("the state is %q", left)
	}
}

func TestSwitchBetweenExchangeAndInPlace(t *testing.T) {
	s := newInPlaceSite(t, "")
	for _, tree := range []string{"a=1", "b=1", "c=1", "a=1"} {
		s.InPlace = !s.InPlace
		s.merges(tree, tree)
	}
	s.try(parseTree("b=bad"), nil)
	s.must(s.RecordFailure(Failure{ID: "x", Count: 2}))
	for range 2 {
		s.InPlace = !s.InPlace
		if trial := s.LoadTrial(); trial.Failure.Count != 2 {
			t.Errorf("the trial is %+v", trial)
		}
		s.revert()
		s.has("a=1")
	}
	s.add("b=mine")
	s.InPlace = false
	if _, err := s.Replace(parseTree("a=2")); !errors.Is(err, errForeign) || !strings.Contains(err.Error(), "--in-place") {
		t.Errorf("got %v", err)
	}
}

func TestRevertGivesOtherFilesBack(t *testing.T) {
	s := newInPlaceSite(t, "b=mine c>b d=mine")
	s.merges("a=1", "a=1 b=mine c>b d=mine")
	s.add("a=edited")
	s.try(parseTree("b=2 c/ c/x=2 new=2"), parseTree("a=1"))
	s.try(parseTree("d=3 new=3"), parseTree("a=1"))
	s.has("d=3 new=3")
	s.revert()
	s.has("a=1 b=mine c>b d=mine")
	s.add("b=later")
	s.revert()
	s.merges("", "b=later c>b d=mine")
}

func TestRevertOfAFile(t *testing.T) {
	s := newSite(t)
	s.Path = filepath.Join(t.TempDir(), "a.conf")
	dir := filepath.Dir(s.Path)
	s.try(&Content{Data: []byte("bad")}, nil)
	if trial := s.LoadTrial(); *trial.Fallback != (Fallback{First: true, Empty: true, Revision: 7}) {
		t.Errorf("the fallback is %+v", trial.Fallback)
	}
	s.revert()
	s.must(s.EndTrial())
	if got := s.listing(dir); got != "" {
		t.Errorf("%q is left", got)
	}
	for _, old := range []string{"", "old"} {
		s.must(os.WriteFile(s.Path, []byte(old), 0o600))
		s.try(&Content{Data: []byte("bad")}, nil)
		s.try(&Content{Data: []byte("worse")}, nil)
		s.revert()
		s.must(s.EndTrial())
		if got := s.listing(dir); got != "a.conf="+old {
			t.Errorf("got %q", got)
		}
	}

	s.try(&Content{Data: []byte("bad")}, nil)
	s.must(os.WriteFile(filepath.Join(stateBeside(s.Path), fallbackFile), []byte("damaged"), 0o600))
	if trial := s.LoadTrial(); trial.Fallback != nil {
		t.Errorf("a damaged record gives %+v", trial)
	}
	s.try(&Content{Data: []byte("next")}, nil)
}

func TestAnySequenceOfTreesAndReverts(t *testing.T) {
	for _, inPlace := range []bool{false, true} {
		t.Run(fmt.Sprint("in place: ", inPlace), func(t *testing.T) {
			s, random := newInPlaceSite(t, ""), rand.New(rand.NewPCG(3, 4))
			other, rounds := archive.Tree{}, effort.Pick(4, 40)
			s.InPlace = inPlace
			if inPlace {
				s.add("other=mine")
				other, rounds = treeOf("mine", "other"), 5*rounds
			}
			accepted := archive.Tree{}
			for range rounds {
				tree := randomTree(random)
				s.try(&Content{Tree: tree}, nil)
				switch random.IntN(3) {
				case 0:
					s.revert()
					tree = accepted
				case 1:
					s.must(s.EndTrial())
					accepted = tree
				}
				want := maps.Clone(tree)
				maps.Copy(want, other)
				got := parseTree(s.listing(s.Path)).Tree
				if !maps.EqualFunc(got, want, archive.Entry.Equal) {
					t.Fatalf("the directory has %v, want %v", got, want)
				}
			}
		})
	}
}

func TestExportsOfTwoKeysKeepEachOthersFiles(t *testing.T) {
	s := newInPlaceSite(t, "")
	first, again, second := &Claim{Key: "B > a"}, &Claim{Key: "B > a"}, &Claim{Key: "B > second"}
	for _, c := range []*Claim{first, again, second} {
		defer c.Close()
	}
	s.Claim = first
	s.merges("a=1 old=1 both=1", "a=1 both=1 old=1")
	s.Claim = again
	s.merges("a=1 both=1", "a=1 both=1")

	s.Claim = second
	if changed, err := s.Replace(parseTree("b=1")); changed || !errors.Is(err, errClaimed) {
		t.Errorf("while the first export runs: %t, %v", changed, err)
	}
	s.has("a=1 both=1")

	first.Close()
	var warnings []error
	s.Warn = func(err error) { warnings = append(warnings, err) }
	s.merges("b=1 both=2", "a=1 b=1 both=2")
	s.merges("c=1", "a=1 c=1")
	if len(warnings) != 1 || !strings.Contains(warnings[0].Error(), s.at("a")) {
		t.Errorf("want one warning of the leftover file: %v", warnings)
	}
}

func TestFingerprintCoversOnlyTheExportsFiles(t *testing.T) {
	s, c := newInPlaceSite(t, "a=1 d/ d/b=1"), parseTree("a=1 d/ d/b=1")
	installed := s.Fingerprint(c)
	for _, step := range []struct {
		entries string
		same    bool
	}{{"other=1 d/other=1", true}, {"d/b=2", false}, {"d/b=1", true}} {
		s.add(step.entries)
		if (len(installed.Changed(s.Fingerprint(c))) == 0) != step.same {
			t.Errorf("after %s, want equal fingerprints: %t", step.entries, step.same)
		}
	}
	file := File{Path: s.at("a")}
	single := file.Fingerprint(&Content{})
	s.must(os.Remove(file.Path))
	if want := []string{file.Path}; !slices.Equal(installed.Changed(s.Fingerprint(c)), want) ||
		!slices.Equal(single.Changed(file.Fingerprint(&Content{})), want) {
		t.Error("a deleted file goes unnoticed")
	}
}

// A child that is being started has a copy of every descriptor until its exec.
func TestLocksEndDespiteCopiedDescriptors(t *testing.T) {
	for _, inPlace := range []bool{false, true} {
		t.Run(fmt.Sprint("in place ", inPlace), func(t *testing.T) {
			s := newSite(t)
			s.Dir, s.InPlace, s.Claim = true, inPlace, &Claim{Key: "b.k"}
			var locked []string
			s.Before = func() error {
				links, err := filepath.Glob("/proc/self/fd/*")
				for _, link := range links {
					target, _ := os.Readlink(link) // That of the listing is closed.
					if name := filepath.Base(target); name != lockFile && name != claimFile || !strings.HasPrefix(target, filepath.Dir(s.Path)) {
						continue
					}
					fd, err := strconv.Atoi(filepath.Base(link))
					s.must(err)
					fd, err = syscall.Dup(fd)
					s.must(err)
					t.Cleanup(func() { s.must(syscall.Close(fd)) })
					locked = append(locked, target)
				}
				return err
			}
			_, err := s.Replace(parseTree("a=1"))
			s.must(err)
			s.Claim.Close()
			if len(locked) == 0 {
				t.Fatal("the export held no lock")
			}
			for _, path := range locked {
				f, err := os.OpenFile(path, os.O_RDWR, 0)
				s.must(err)
				if !tryLock(f) {
					t.Errorf("%s is still locked", path)
				}
				closeLocked(f)
			}
		})
	}
}
