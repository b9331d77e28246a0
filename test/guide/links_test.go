package guide

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	codeBlock = regexp.MustCompile("(?ms)^ *```.*?^ *```$")
	heading   = regexp.MustCompile(`(?m)^#+ (.*)$`)
	link      = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	notInSlug = regexp.MustCompile(`[^\w\- ]`)

	packageReadme = regexp.MustCompile(`/clients/\w+/README.md$`)
)

// eachFile calls f for the repository's files that have one of the extensions.
func eachFile(t *testing.T, f func(path, text string), extensions ...string) {
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if name := d.Name(); d.IsDir() && (name == "node_modules" || name == ".git" || name == "bin" || name == "dist") {
			return fs.SkipDir
		}
		for _, extension := range extensions {
			if filepath.Ext(path) == extension {
				text, err := os.ReadFile(path)
				f(path, string(text))
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func slug(title string) string {
	return strings.ReplaceAll(notInSlug.ReplaceAllString(strings.ToLower(title), ""), " ", "-")
}

// resolves reports whether a file exists, and has the anchor if there is one. An HTML anchor keeps the links to a former
// heading working.
func resolves(path, anchor string) bool {
	if anchor == "" {
		_, err := os.Stat(path)
		return err == nil
	}
	text, _ := os.ReadFile(path)
	for _, m := range heading.FindAllStringSubmatch(codeBlock.ReplaceAllString(string(text), ""), -1) {
		if slug(m[1]) == anchor {
			return true
		}
	}
	return strings.Contains(string(text), `<a id="`+anchor+`">`)
}

func TestLinks(t *testing.T) {
	checked := 0
	eachFile(t, func(page, text string) {
		for _, m := range link.FindAllStringSubmatch(codeBlock.ReplaceAllString(text, ""), -1) {
			path, published := strings.CutPrefix(m[1], "https://github.com/cleatkv/cleat/blob/main/")
			if strings.Contains(path, "://") {
				continue
			}
			checked++
			file, anchor, _ := strings.Cut(path, "#")
			target := page
			switch {
			case published:
				target = "../../" + file
			case file != "" && packageReadme.MatchString(page):
				t.Errorf("%s: the relative link %s would break in a package registry", page, m[1])
			case file != "":
				target = filepath.Join(filepath.Dir(page), file)
			}
			if !resolves(target, anchor) {
				t.Errorf("%s: broken link %s", page, m[1])
			}
		}
	}, ".md")
	if checked < 100 {
		t.Errorf("only %d links were found", checked)
	}
}

// Messages, comments and alert rules name pages as docs/PAGE.md#ANCHOR, or as "Heading" in docs/PAGE.md.
func TestSourceNamesExistingPages(t *testing.T) {
	mention := regexp.MustCompile(`(?:"([A-Z][\w ]+)\\?" in )?\b(docs/[a-z0-9/-]+\.md)(?:#([a-z0-9-]+))?`)
	eachFile(t, func(path, text string) {
		for _, m := range mention.FindAllStringSubmatch(text, -1) {
			if !resolves("../../"+m[2], slug(m[1])+m[3]) {
				t.Errorf("%s: %s does not exist", path, m[0])
			}
		}
	}, ".go", ".yml", ".sh")
}

// A page that the index does not list would not be found.
func TestIndexListsEveryPage(t *testing.T) {
	index, err := os.ReadFile("../../docs/README.md")
	if err != nil {
		t.Fatal(err)
	}
	pages, _ := filepath.Glob("../../docs/*.md")
	for _, page := range pages {
		if name := filepath.Base(page); name != "README.md" && !strings.Contains(string(index), "("+name+")") {
			t.Errorf("the index does not list %s", name)
		}
	}
}
