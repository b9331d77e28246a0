package internal_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// variableMessages lists the log calls whose message may vary, by reason. An entry is a package directory and the start
// of the message expression. Every other call takes a literal message and puts the variable parts in fields, so that
// logs can be searched by message and filtered by stream or server.
var variableMessages = map[string][]string{
	"the startup banner follows nats-server's, and tools read addresses and versions from it": {
		`internal/node "  `,
		`internal/node fmt.Sprintf("Using configuration file: `,
		`internal/node fmt.Sprintf("Starting %s monitor on `,
		`internal/node fmt.Sprintf("profiling port: `,
		`internal/node fmt.Sprintf("Listening for websocket clients on `,
		`internal/server "Listening for client connections on `,
		`internal/cluster/peers "Listening for route connections on `,
		`internal/broker/leaf "Listening for leafnode connections on `,
	},
	"tools wait for the result of a signal or reload": {
		`internal/node fmt.Sprintf("Trapped %q signal"`,
		`internal/node fmt.Sprintf("Reloaded server configuration `,
		`internal/node fmt.Sprintf("Failed to reload server configuration: `,
	},
	"the text matches nats-server's, so existing log alerts keep working": {
		`internal/auth/operator "Account fetch failed: `,
		`internal/monitor fmt.Sprintf("Healthcheck failed: `,
		`internal/monitor fmt.Sprintf("Error marshaling response to `,
		`internal/broker/leaf errLoop`,
		`internal/server "Client connection closed: `,
		`internal/server "<<- [`,
		`internal/server violation`,
		`cmd/cleat err.Error()`,
	},
	"a wrapper passes on its callers' fixed messages":                                   {`internal/cluster/peer msg`, `internal/node failure`},
	"a configuration warning is the file:line diagnostic that `cleat server -t` prints": {`internal/node warning`},
	"the quick start lines are commands to paste":                                       {`cmd/cleat line`},
}

// loggerName matches the expressions that hold a logger: log, n.log, o.Logger, s.log(), slog, log.With(...).
var loggerName = regexp.MustCompile(`(?i)log(ger)?(\(.*\))?$|\.With\(.*\)$`)

// messageArgument is the position of the message in each of slog's logging methods.
var messageArgument = map[string]int{
	"Debug": 0, "Info": 0, "Warn": 0, "Error": 0,
	"DebugContext": 1, "InfoContext": 1, "WarnContext": 1, "ErrorContext": 1,
	"Log": 2, "LogAttrs": 2,
}

func TestLogMessagesAreFixed(t *testing.T) {
	exceptions := slices.Concat(slices.Collect(maps.Values(variableMessages))...)
	used := make(map[string]bool)
	calls := 0
	set := token.NewFileSet()
	check := func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel := strings.TrimPrefix(filepath.ToSlash(path), "../")
		if d.IsDir() || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return nil
		}
		f, err := parser.ParseFile(set, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for n := range ast.Preorder(f) {
			message := logMessage(n)
			if message == nil {
				continue
			}
			calls++
			if isLiteral(message) {
				continue
			}
			key := filepath.ToSlash(filepath.Dir(rel)) + " " + types.ExprString(message)
			if i := slices.IndexFunc(exceptions, func(e string) bool { return strings.HasPrefix(key, e) }); i >= 0 {
				used[exceptions[i]] = true
				continue
			}
			t.Errorf("%s: log message %s varies: use a fixed message with fields", set.Position(n.Pos()), types.ExprString(message))
		}
		return nil
	}
	for _, root := range []string{"../internal", "../cmd/cleat"} {
		if err := filepath.WalkDir(root, check); err != nil {
			t.Fatal(err)
		}
	}
	if calls < 100 {
		t.Fatalf("only %d log calls were found", calls)
	}
	for _, e := range exceptions {
		if !used[e] {
			t.Errorf("exception %s matches no log call: remove it", e)
		}
	}
}

// logMessage returns the message argument if n is a call of a logger, and nil otherwise.
func logMessage(n ast.Node) ast.Expr {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return nil
	}
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return nil
	}
	i, ok := messageArgument[method.Sel.Name]
	if !ok || i >= len(call.Args) || !loggerName.MatchString(types.ExprString(method.X)) {
		return nil
	}
	return call.Args[i]
}

// isLiteral reports whether e is a literal, or literals joined to fit the line width.
func isLiteral(e ast.Expr) bool {
	if sum, ok := e.(*ast.BinaryExpr); ok {
		return isLiteral(sum.X) && isLiteral(sum.Y)
	}
	_, ok := e.(*ast.BasicLit)
	return ok
}
