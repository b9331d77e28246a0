package warnings

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/printer"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A warning is identified by the start of its text. One that only passes on a text from elsewhere is identified by its
// function and its code.
const keyRunesMax = 90

var (
	goSink      = regexp.MustCompile(`(^|\.)(warn|Warn|hazard|ignored?|lack)$|^f\.note$`) // the last is keyfile's
	serverLog   = regexp.MustCompile(`(?i)log(ger)?(\(\))?\.Warn$`)
	goList      = regexp.MustCompile(`(?i)warnings$`)
	goProducer  = regexp.MustCompile(`Warnings?$`)
	warningWord = regexp.MustCompile(`(?i)(cleat: |install\.sh: )?warning: ?`)
	sentence    = regexp.MustCompile(`[A-Za-z]{2,}[,:;]?( %\S+)? [a-z]{2,}`)
)

func shorten(text string) string {
	return strings.TrimSpace(fmt.Sprintf("%.*s", keyRunesMax, strings.Join(strings.Fields(text), " ")))
}

func source(n ast.Node) string {
	var b strings.Builder
	printer.Fprint(&b, token.NewFileSet(), n)
	return b.String()
}

func stringOf(n ast.Node) string {
	if l, ok := n.(*ast.BasicLit); ok && l.Kind == token.STRING {
		text, _ := strconv.Unquote(l.Value)
		return text
	}
	return ""
}

// emits reports whether a node is a call that prints or collects a warning.
func emits(n ast.Node) bool {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return false
	}
	name := source(call.Fun)
	if serverLog.MatchString(name) {
		return false
	}
	return goSink.MatchString(name) || (name == "append" && goList.MatchString(source(call.Args[0])))
}

// scanGo finds the calls that emit a warning, the texts with "warning:", and the texts of functions that return warnings.
func scanGo(text string) (keys []string, _ error) {
	file, err := parser.ParseFile(token.NewFileSet(), "", text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for _, decl := range file.Decls {
		function := ""
		if f, ok := decl.(*ast.FuncDecl); ok {
			function = f.Name.Name
		}
		ast.PreorderStack(decl, nil, func(n ast.Node, outer []ast.Node) bool {
			literal := stringOf(n)
			produced := goProducer.MatchString(function) && sentence.MatchString(literal)
			switch {
			case emits(n):
				keys = append(keys, fieldOf(outer)+keyOf(function, n))
			case (warningWord.MatchString(literal) || produced) && !slices.ContainsFunc(outer, emits):
				keys = append(keys, keyOf(function, statementOf(outer)))
			}
			return true
		})
	}
	return keys, nil
}

// fieldOf returns the configuration fields for which a node is the handler.
func fieldOf(outer []ast.Node) string {
	if entry, ok := outer[len(outer)-1].(*ast.KeyValueExpr); ok && stringOf(entry.Key) != "" {
		return shorten(stringOf(entry.Key)) + ": "
	}
	return ""
}

// statementOf returns the innermost statement or constant, or the condition of a statement that has a body.
func statementOf(outer []ast.Node) ast.Node {
	for i, n := range slices.Backward(outer) {
		switch n.(type) {
		case *ast.ExprStmt, *ast.AssignStmt, *ast.ReturnStmt, *ast.DeferStmt, *ast.ValueSpec:
			return n
		case ast.Stmt:
			return outer[min(i+1, len(outer)-1)]
		}
	}
	return outer[len(outer)-1]
}

func keyOf(function string, n ast.Node) string {
	var texts []string
	for part := range ast.Preorder(n) {
		texts = append(texts, warningWord.ReplaceAllString(stringOf(part), ""))
	}
	if text := strings.Join(texts, " "); sentence.MatchString(text) {
		return shorten(text)
	}
	return shorten(function + ": " + source(n))
}

var (
	scriptWarning = regexp.MustCompile(`warning: ([^"]*)`)

	// The console shows a warning in an element of the class "meanwhile", as a note of a review, or as a message whose second
	// argument is true.
	consoleSink     = regexp.MustCompile(`class="meanwhile\b.*|\bnote\([^,]*"warning".*|\btell\(.*(?:, true\)|[wW]arning.*)`)
	consoleFunction = regexp.MustCompile(`(?ms)^(/\*\*(?:[^*]|\*[^/])*\*/\n)?(?:export )?(?:async )?function (\w+).*?^\}`)
	consoleList     = regexp.MustCompile(`\bwarnings = .*`)
	consoleText     = regexp.MustCompile("`[^`\n]*`|\"[^\"\n]*\"")
	consoleComment  = regexp.MustCompile(`(?m)^\s*(//|/?\*).*$`)
)

func scanScript(text string) (keys []string, _ error) {
	for _, m := range scriptWarning.FindAllStringSubmatch(text, -1) {
		keys = append(keys, shorten(m[1]))
	}
	return keys, nil
}

// scanConsole finds the places that show a warning, and the texts of functions whose name or comment speaks of warnings,
// or whose result goes into a list of them.
func scanConsole(text string) (keys []string, _ error) {
	lists := strings.Join(consoleList.FindAllString(text, -1), " ")
	for _, m := range consoleFunction.FindAllStringSubmatch(text, -1) {
		code := consoleComment.ReplaceAllString(m[0], "")
		produces := strings.Contains(strings.ToLower(m[1]+m[2]), "warn") || strings.Contains(lists, m[2]+"(")
		for _, quoted := range consoleText.FindAllString(consoleSink.ReplaceAllString(code, ""), -1) {
			if produces && sentence.MatchString(quoted) {
				keys = append(keys, shorten(quoted[1:len(quoted)-1]))
			}
		}
	}
	for _, line := range consoleSink.FindAllString(consoleComment.ReplaceAllString(text, ""), -1) {
		keys = append(keys, shorten(line))
	}
	return keys, nil
}
