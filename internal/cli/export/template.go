package export

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"

	// This is text/template without method calls, which would turn off the linker's removal of unused methods.
	template "github.com/DataDog/datadog-agent/pkg/template/text"

	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/escape"
)

// Template is a text/template over keys. Its functions reach nothing else.
type Template struct {
	parsed   *template.Template
	optional optionalKeys
}

// ParseTemplate parses the content of a template file.
func ParseTemplate(name string, data []byte) (*Template, error) {
	text, err := keyfile.Decode(data)
	if err != nil {
		return nil, fmt.Errorf("template %s: %w", name, err)
	}
	if strings.TrimSpace(text) == "" {
		return nil, fmt.Errorf("template %s is empty", name)
	}
	parsed, err := template.New(name).Funcs(values(nil).functions()).Parse(text)
	if err != nil {
		return nil, err
	}
	t := &Template{parsed: parsed}
	for _, part := range parsed.Templates() {
		if part.Tree != nil {
			t.optional.walk(part.Root, part.Name() == name)
		}
	}
	slices.Sort(t.optional)
	t.optional = slices.Compact(t.optional)
	return t, nil
}

// mayOmit reports whether the absence of a key can change the text without an error. name lacks the export's prefix.
func (t *Template) mayOmit(name string) bool {
	return slices.ContainsFunc(t.optional, func(filter string) bool { return subject.Match(filter, name) })
}

func (t *Template) execute(w io.Writer, keys keyfile.Keys) error {
	v := make(values, len(keys))
	for key := range keys { // order: into a map
		v[key] = keys.Text(key)
	}
	own, err := t.parsed.Clone() // An earlier version may be written meanwhile.
	if err != nil {
		return err
	}
	return own.Option("missingkey=error").Funcs(v.functions()).Execute(w, v)
}

// values are keys as a template sees them.
type values map[string]string

func (v values) functions() template.FuncMap {
	return template.FuncMap{
		"key":        func(name string) (any, error) { return index(v, name) },
		"keyOr":      v.keyOr,
		"tree":       v.tree,
		"children":   v.children,
		"index":      index,
		"fromJSON":   fromJSON,
		"quote":      quote,
		"shellQuote": func(value any) string { return "'" + strings.ReplaceAll(fmt.Sprint(value), "'", `'\''`) + "'" },
	}
}

func (v values) keyOr(name string, fallback any) any {
	if value, ok := v[name]; ok {
		return value
	}
	return fallback
}

// tree returns the keys below a prefix, without it.
func (v values) tree(prefix string) (values, error) {
	if prefix == "" {
		return v, nil
	}
	if !keyfile.Storable(prefix) { // A filter would silently match nothing.
		return nil, fmt.Errorf("invalid prefix %q: omit wildcards and the final dot", prefix)
	}
	below := values{}
	for key, value := range v { // order: into a map
		if rest, ok := strings.CutPrefix(key, prefix+"."); ok {
			below[rest] = value
		}
	}
	return below, nil
}

// children returns the tokens that follow a prefix. List indices come first, in numeric order.
func (v values) children(prefix string) ([]string, error) {
	below, err := v.tree(prefix)
	var indices, names []string
	for key := range below { // order: sorted below
		if token, _, _ := strings.Cut(key, "."); strings.Trim(token, "0123456789") == "" {
			indices = append(indices, token)
		} else {
			names = append(names, token)
		}
	}
	slices.Sort(names)
	slices.Sort(indices)
	slices.SortStableFunc(indices, func(a, b string) int { return len(a) - len(b) })
	return slices.Compact(append(indices, names...)), err
}

// index replaces the built-in function, which returns an empty value for a missing key.
func index(from any, path ...any) (any, error) {
	for _, step := range path {
		var found reflect.Value
		switch v, at := reflect.ValueOf(from), reflect.ValueOf(step); {
		case v.Kind() == reflect.Map && at.Kind() == reflect.String:
			found = v.MapIndex(reflect.ValueOf(at.String()))
		case v.Kind() == reflect.Slice && at.CanInt() && at.Int() >= 0 && at.Int() < int64(v.Len()):
			found = v.Index(int(at.Int()))
		}
		if !found.IsValid() {
			return nil, fmt.Errorf("key not found: %v", step)
		}
		from = found.Interface()
	}
	return from, nil
}

// fromJSON decodes a value. Numbers keep their spelling. Nulls count as missing, because they would print as
// "<no value>".
func fromJSON(text string) (value any, err error) {
	d := json.NewDecoder(strings.NewReader(text))
	d.UseNumber()
	if !json.Valid([]byte(text)) || d.Decode(&value) != nil || value == nil {
		return nil, errors.New("the value is null or not valid JSON")
	}
	return withoutNulls(value), nil
}

func withoutNulls(value any) any {
	switch v := value.(type) {
	case map[string]any:
		for name, member := range v { // order: the members are independent
			v[name] = withoutNulls(member)
			if member == nil {
				delete(v, name)
			}
		}
	case []any:
		for i := range v {
			v[i] = withoutNulls(v[i])
		}
		return slices.DeleteFunc(v, func(item any) bool { return item == nil })
	}
	return value
}

// quote returns a string in double quotes, as JSON, YAML and TOML read it.
func quote(value any) (string, error) {
	text := fmt.Sprint(value)
	if !utf8.ValidString(text) {
		return "", errors.New("the value is not UTF-8 text")
	}
	return escape.JSON(keyfile.Quote(text)), nil
}
