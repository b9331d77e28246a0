package guide

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestIndexListsEveryDecision(t *testing.T) {
	index, err := os.ReadFile("../../docs/dev/adr/README.md")
	if err != nil {
		t.Fatal(err)
	}
	records, _ := filepath.Glob("../../docs/dev/adr/0*.md")
	for _, record := range records {
		if name := filepath.Base(record); !strings.Contains(string(index), "("+name+")") {
			t.Errorf("the index does not list %s", name)
		}
	}
}

// Records are merged as the design changes, so a comment can outlive the number that it cites.
func TestCitedDecisionsExist(t *testing.T) {
	citation := regexp.MustCompile(`\bADRs? (\d+)`)
	found := 0
	eachFile(t, func(path, text string) {
		for _, m := range citation.FindAllStringSubmatch(text, -1) {
			found++
			if records, _ := filepath.Glob(fmt.Sprintf("../../docs/dev/adr/%04s-*.md", m[1])); len(records) != 1 {
				t.Errorf("%s cites %s; see the former numbers in docs/dev/adr/README.md", path, m[0])
			}
		}
	}, ".go", ".md")
	if found < 50 {
		t.Errorf("only %d citations were found", found)
	}
}

func TestRecipesNameExistingFiles(t *testing.T) {
	page, err := os.ReadFile("../../docs/dev/recipes.md")
	if err != nil {
		t.Fatal(err)
	}
	paths := regexp.MustCompile("`(\\w+/[\\w/.]+)`").FindAllStringSubmatch(string(page), -1)
	for _, m := range paths {
		if !resolves("../../"+m[1], "") && !resolves("../../internal/"+m[1], "") {
			t.Errorf("%s does not exist", m[1])
		}
	}
	if len(paths) < 30 {
		t.Errorf("only %d paths were found", len(paths))
	}
}
