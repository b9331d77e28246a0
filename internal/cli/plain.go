package cli

import (
	"fmt"
	"io"
	"reflect"
	"strings"

	"github.com/cleatkv/cleat/internal/sys/escape"
	"github.com/cleatkv/cleat/internal/sys/logpipe"
)

// Stderr is standard error with control characters escaped. Progress messages and warnings go here.
var Stderr = Escaping(logpipe.Stderr)

// Plain escapes the characters that a terminal would act on instead of showing. Line feeds and tabs stay.
func Plain(s string) string { return escape.Text(s) }

// oneLine is Plain for text that must not start a new line, where it could pass for another record. Tabs stay.
func oneLine(s string) string { return strings.ReplaceAll(Plain(s), "\n", `\n`) }

// Escaping returns a writer that applies Plain to everything written to w. Each write must end on a character boundary.
func Escaping(w io.Writer) io.Writer { return escaper{w} }

type escaper struct{ w io.Writer }

func (e escaper) Write(b []byte) (int, error) {
	if _, err := io.WriteString(e.w, Plain(string(b))); err != nil {
		return 0, err
	}
	return len(b), nil
}

// plainArgs wraps fmt arguments of any type so that their control characters and line feeds print escaped. Colored
// text is exempt.
func plainArgs(args []any) []any {
	out := make([]any, len(args))
	for i, a := range args {
		out[i] = a
		if mayHoldText(a) {
			out[i] = plainArg{a}
		}
	}
	return out
}

func mayHoldText(a any) bool {
	switch a.(type) {
	case Colored, nil:
		return false
	case fmt.Stringer, error:
		return true
	}
	v := reflect.ValueOf(a)
	return !v.CanInt() && !v.CanUint() && !v.CanFloat()
}

type plainArg struct{ value any }

func (a plainArg) Format(f fmt.State, verb rune) {
	fmt.Fprint(f, oneLine(fmt.Sprintf(fmt.FormatString(f, verb), a.value)))
}
