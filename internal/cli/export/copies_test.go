//go:build linux

package export

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// hasCopies compares the copies with sorted words KIND=CONTENT.
func (s *site) hasCopies(want string) {
	s.t.Helper()
	var words []string
	s.must(s.withCopies(func(st state) error {
		all, err := st.copies()
		for _, c := range all {
			data, _ := st.ReadFile(c.Name())
			words = append(words, fmt.Sprintf("%s=%s", c.kind, data))
			if c.Mode() != 0o600 || filepath.Ext(c.Name()) != "" {
				s.t.Errorf("a service could load %s, which has mode %s", c.Name(), c.Mode())
			}
		}
		return err
	}))
	slices.Sort(words)
	if got := strings.Join(words, " "); got != want {
		s.t.Errorf("the copies are %q, want %q", got, want)
	}
}

// inner returns an export to a name in the directory.
func (s *site) inner(name string, f File) *site {
	f.Path, f.Warn = s.at(name), s.Warn
	return &site{s.t, f}
}

func TestOnlyTheHostsContentIsCopied(t *testing.T) {
	s := newInPlaceSite(t, "a.yml=stock d=file equal=same link>other other=mine")
	s.merges("a.yml=1 b=1 d/ equal=same link=1", "a.yml=1 b=1 d/ equal=same link=1 other=mine")
	s.merges("a.yml=2 b=2 equal=same", "a.yml=2 b=2 equal=same other=mine")
	s.hasCopies("original=file original=other original=stock")

	var named []string
	s.Warn = func(err error) {
		_, path, _ := strings.Cut(err.Error(), "kept in ")
		data, _ := os.ReadFile(path)
		named = append(named, string(data))
	}
	s.add("b=hotfix")
	s.merges("", "other=mine")
	s.hasCopies("edited=hotfix original=file original=other original=same original=stock")
	if got := strings.Join(named, " "); got != "same hotfix stock" {
		t.Errorf("the log leads to %q", got)
	}
}

func TestEditsDoNotDisplaceAnOriginal(t *testing.T) {
	s := newInPlaceSite(t, "a=stock")
	s.merges("a=v", "a=v")
	for edit := range strings.FieldsSeq("1 2 3 4 5 1 6 6 6 7") {
		s.add("a=" + edit)
		s.merges("a=v", "a=v")
	}
	s.hasCopies("edited=1 edited=4 edited=5 edited=6 edited=7 original=stock")
}

func TestCopiesOfManyFilesAreBounded(t *testing.T) {
	s := newInPlaceSite(t, "")
	for _, step := range []struct{ texts, want string }{
		{"1 2 3", "edited=1 edited=2 edited=3"}, // One change may exceed the limits.
		{"4", "edited=3 edited=4"},
		{"large", "edited=large"},
	} {
		s.must(s.withState(createState, func(st state) error {
			c := s.newCopier(st)
			c.limits.total, c.limits.bytes = 2, 5
			for text := range strings.FieldsSeq(step.texts) {
				s.must(c.keep(edited, strings.Repeat("длинное/", 40)+text, hostFileOf(archive.Entry{Data: []byte(text)})))
			}
			c.prune()
			return nil
		}))
		s.hasCopies(step.want)
	}
}

func TestFailedCopyPreventsTheChange(t *testing.T) {
	s := newInPlaceSite(t, "b=mine")
	s.merges("a=1", "a=1 b=mine")
	s.add(fmt.Sprintf("%s/%s-%.8x/", innerState, seriesOf(original, "b"), sha256.Sum256([]byte("mine"))))
	s.refuses(treeOf("2", "a", "b"), errNoCopy)
	s.Complete()
	s.has("a=1 b=mine")
}

func TestRevertCopiesAnEditedFileBeforeDeletingIt(t *testing.T) {
	dir := newInPlaceSite(t, "")
	s := dir.inner("a", File{KeepCopies: true})
	s.try(&Content{Data: []byte("bad")}, nil)
	dir.add("a=hotfix")
	s.revert()
	s.must(s.EndTrial())
	s.hasCopies("edited=hotfix")
}

func TestCopiesSurviveTheSwitchToAnExchange(t *testing.T) {
	s := newInPlaceSite(t, "a=stock")
	s.merges("a=1", "a=1")
	s.InPlace = false
	s.merges("a=2", "a=2")
	s.hasCopies("original=stock")
}

func TestLinkToADirectoryStays(t *testing.T) {
	const links = "dangling>absent link>real real/"
	s := newInPlaceSite(t, links)
	for _, tree := range []string{"a=1 link/ link/x=1", "link=1", "dangling/"} {
		s.refuses(parseTree(tree).Tree, errDirLink)
		s.has(links)
	}
	s.merges("a=1 b/ b/x=1", "a=1 b/ b/x=1 "+links)
	s.try(parseTree("a=bad"), nil)
	s.add("b>real")
	s.revert()
	s.has("a=1 b>real " + links)
}

func TestFilesOfAnInnerExportStay(t *testing.T) {
	for name, c := range map[string]struct {
		at      string
		file    File
		content *Content
	}{
		"in place": {"d", File{Dir: true, InPlace: true}, parseTree("x=inner")},
		"exchange": {"d", File{Dir: true}, parseTree("x=inner")},
		"file":     {"d/x", File{KeepCopies: true}, &Content{Data: []byte("inner")}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newInPlaceSite(t, "")
			holds := func(entries string) { // A put of the directory must not publish the inner state either.
				t.Helper()
				if tree, err := archive.Load(s.Path); !parseTree(entries).Equal(&Content{Tree: tree}) {
					t.Errorf("the directory has %s, want %s: %v", tree, entries, err)
				}
			}
			const first = "a=1 d/ d/retired=1 d/x=1"
			s.merges(first, first)
			if name == "exchange" {
				s.must(os.RemoveAll(s.at("d")))
			}
			_, err := s.inner(c.at, c.file).Replace(c.content)
			s.must(err)
			s.refuses(parseTree(first).Tree, errInnerExport)
			s.try(parseTree("a=2"), parseTree(first))
			holds("a=2 d/ d/x=inner")
			s.revert()
			holds("a=1 d/ d/retired=1 d/x=inner")
			s.try(parseTree("d/ d/.gitkeep= d/x=inner"), nil)
			holds("d/ d/.gitkeep= d/x=inner")
		})
	}
}

// storeReleasedFallback writes the record of 0.9, which has no ledger.
func (s *site) storeReleasedFallback(revision uint64, file *Content, l layout) {
	var record struct {
		Fallback struct{ Revision uint64 }
		File     *Content
		Layout   layout
	}
	record.Fallback.Revision, record.File, record.Layout = revision, file, l
	s.must(s.withState(createState, func(st state) error {
		s.must(st.remove(ledgerFile))
		return st.store(fallbackFile, record)
	}))
}

func TestFallbackOfTheReleasedVersionGetsCopies(t *testing.T) {
	s := newInPlaceSite(t, "")
	s.merges("a=2 b=2", "a=2 b=2")
	saved := layoutOf(parseTree("a=1 b=stock").Tree)
	saved.Names = []string{"a"}
	s.storeReleasedFallback(7, nil, saved)
	if got := s.LoadTrial().Fallback; *got != (Fallback{Revision: 7}) {
		t.Errorf("the fallback is %+v", got)
	}
	s.hasCopies("original=stock")
	s.merges("a=2 b=2", "a=2 b=2")
	s.revert()
	s.has("a=1 b=stock")
	s.hasCopies("original=stock")

	file := s.inner("c", File{KeepCopies: true})
	file.storeReleasedFallback(0, &Content{Data: []byte("stock")}, layout{})
	file.LoadTrial()
	s.must(file.EndTrial())
	file.hasCopies("original=stock")
}

func TestLeftoversOfAnInnerExport(t *testing.T) {
	s := newInPlaceSite(t, "")
	const inner = "a=1 b=1 c=1 keep="
	s.add("d/")
	s.inner("d", File{Dir: true, InPlace: true}).merges(inner, inner)
	for _, step := range []struct{ tree, want string }{
		{"d/ d/keep= d/own=1", ""},
		{"d/ d/keep= d/a=1 d/b=1 d/c=1", ""},
		{"d/ d/keep= d/a=1 d/c=1", "b"},
		{"d/ d/keep= d/a=1", "cb"},
		{"d/ d/keep= d/a=1 x=1", "bc"},
		{"d/ d/keep= x=1", "a"},
		{"d/ d/keep= x=1", "a"},
		{"d/ d/keep= x=2", ""},
	} {
		_, err := s.Replace(parseTree(step.tree))
		s.must(err)
		var want []Leftover
		for _, name := range step.want {
			want = append(want, Leftover{s.at("d/" + string(name)), s.at("d/.cleat")})
		}
		if got := s.Leftovers(); !slices.Equal(got, want) {
			t.Errorf("%s leaves %v, want %v", step.tree, got, want)
		}
	}
}
