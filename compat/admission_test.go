package compat

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	streams "github.com/cleatkv/cleat/internal/stream"
)

// The admission table crosses every way by which a message can reach a stream (admission_ways_test.go) with every guard
// (admission_guards_test.go). A cell is tested by its guard's probe or by a test that admissionCell has registered, or
// it says why the guard does not apply.

var rewriteTable = flag.Bool("rewrite-admission", false, "write the admission table into docs/dev/permissions.md")

type cellName struct{ way, guard string }

var admissionCells = map[cellName]func(*testing.T){}

// admissionCell registers the test of a cell that needs servers of its own. Call it from an init function.
func admissionCell(way, guard string, test func(*testing.T)) {
	admissionCells[cellName{way, guard}] = test
}

// TestSecurityAdmission runs all cells. Those of one guard share a pair of servers, each in accounts of its own.
func TestSecurityAdmission(t *testing.T) {
	t.Parallel()
	for _, g := range admissionGuards {
		t.Run(g.name, func(t *testing.T) {
			var site *guardSite
			if g.probe != nil {
				site = newGuardSite(t, g)
			}
			var cells sync.WaitGroup // They mostly wait, so they are not limited by -parallel.
			for i, w := range waysIn {
				test := admissionCells[cellName{w.name, g.name}]
				switch {
				case w.exempt[g.name] != "":
					continue
				case test == nil && g.probe == nil:
					t.Errorf("%s: neither tested nor marked as not applicable", w.name)
					continue
				case test == nil:
					test = func(t *testing.T) { g.probe(site.cell(t, i)) }
				}
				cells.Go(func() { t.Run(w.name, test) })
			}
			cells.Wait()
		})
	}
}

// TestSecurityAdmissionIsComplete finds the ways in by reading the source: the commands that store messages, and the
// packages that accept connections or connect in process. Each must be named by a row.
func TestSecurityAdmissionIsComplete(t *testing.T) {
	claimed := map[string]bool{
		"KindTrial":                true, // It stores nothing.
		"KindAuditedPurge":         true, // It replaces a value with a small marker; see TestSecurityAuditedPurgeOverQuota.
		"KindTouch":                true, // It stores only a value that is there, through the admission of increments; see TestTouchIsCharged.
		"internal/cli/dev":         true, // It runs in "cleat dev", not in a server, and only relays the traffic between servers.
		"internal/cluster/peer":    true, // Other servers, which are trusted.
		"internal/sys/descriptors": true, // It wraps the listeners of others.
		"internal/sys/preauth":     true, // It wraps the listeners of the HTTP ports, which have their own rows.
	}
	for _, w := range waysIn {
		for _, name := range w.covers {
			claimed[name] = true
		}
		for guard := range w.exempt {
			if !slices.ContainsFunc(admissionGuards, func(g *admissionGuard) bool { return g.name == guard }) {
				t.Errorf("%s is exempt from %q, which is no guard", w.name, guard)
			}
		}
	}
	for name := range admissionCells {
		i := slices.IndexFunc(waysIn, func(w *wayIn) bool { return w.name == name.way })
		if i < 0 || waysIn[i].exempt[name.guard] != "" || !slices.ContainsFunc(admissionGuards, func(g *admissionGuard) bool { return g.name == name.guard }) {
			t.Errorf("the test of cell %v never runs", name)
		}
	}
	found := entrancesInSource(t)
	if !slices.Contains(found, "KindPublish") || !slices.Contains(found, "internal/server") || !slices.Contains(found, "internal/httpapi") {
		t.Fatalf("the scan misses known ways in: %v", found)
	}
	for _, name := range found {
		if !claimed[name] {
			t.Errorf("%s is a way in that has no row: add it to waysIn, or to the covers of the row that tests it", name)
		}
	}
}

func entrancesInSource(t *testing.T) (found []string) {
	must(t, filepath.WalkDir("../internal", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		dir := strings.TrimPrefix(filepath.ToSlash(filepath.Dir(path)), "../")
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.AssignStmt: // conn, err := listener.Accept()
				if call, ok := n.Rhs[0].(*ast.CallExpr); ok && len(n.Lhs) == 2 {
					if method, ok := call.Fun.(*ast.SelectorExpr); ok && method.Sel.Name == "Accept" {
						found = append(found, dir)
					}
				}
			case *ast.SelectorExpr: // a client inside the server, which acts for somebody else
				if n.Sel.Name == "InProcessServer" {
					found = append(found, dir)
				}
			case *ast.ValueSpec:
				if kind, ok := n.Type.(*ast.Ident); ok && dir == "internal/stream" && kind.Name == "Kind" && len(n.Values) == 1 {
					value, _ := strconv.Atoi(n.Values[0].(*ast.BasicLit).Value)
					if (&streams.Proposal{Encoded: []byte{byte(value)}}).Stores() {
						found = append(found, n.Names[0].Name)
					}
				}
			}
			return true
		})
		return nil
	}))
	return found
}

// TestSecurityAdmissionIsDocumented compares the table with the one in docs/dev/permissions.md.
func TestSecurityAdmissionIsDocumented(t *testing.T) {
	const page = "../docs/dev/permissions.md"
	text, err := os.ReadFile(page)
	must(t, err)
	at := regexp.MustCompile(`(?s)<!-- admission table -->\n(.*)<!-- end of admission table -->`).FindSubmatchIndex(text)
	if at == nil {
		t.Fatalf("%s has no admission table", page)
	}
	want := admissionTable()
	if *rewriteTable {
		must(t, os.WriteFile(page, slices.Concat(text[:at[2]], []byte(want), text[at[3]:]), 0o644))
	} else if string(text[at[2]:at[3]]) != want {
		t.Errorf("the table in %s is out of date: go test ./compat -run AdmissionIsDocumented -rewrite-admission", page)
	}
}

func admissionTable() string {
	var b strings.Builder
	b.WriteString("| Way in |")
	for _, g := range admissionGuards {
		fmt.Fprintf(&b, " %s |", g.name)
	}
	b.WriteString("\n|---|" + strings.Repeat("---|", len(admissionGuards)) + "\n")
	var reasons []string
	for _, w := range waysIn {
		fmt.Fprintf(&b, "| %s |", w.name)
		for _, g := range admissionGuards {
			reason := w.exempt[g.name]
			if reason == "" {
				b.WriteString(" tested |")
				continue
			}
			if !slices.Contains(reasons, reason) {
				reasons = append(reasons, reason)
			}
			fmt.Fprintf(&b, " n/a (%d) |", 1+slices.Index(reasons, reason))
		}
		b.WriteString("\n")
	}
	b.WriteString("\n")
	for i, reason := range reasons {
		fmt.Fprintf(&b, "%d. %s\n", i+1, reason)
	}
	return b.String()
}
