package keyfile

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// FormatOfName returns the format that a file name implies, or "".
func FormatOfName(name string) Format {
	name = strings.ToLower(filepath.Base(name))
	switch filepath.Ext(name) {
	case ".yaml", ".yml":
		return YAML
	case ".json", ".jsonc":
		return JSON
	case ".toml":
		return TOML
	case ".properties":
		return Properties
	case ".csv":
		return CSV
	case ".env":
		return Env
	}
	if strings.HasPrefix(name, ".env.") {
		return Env
	}
	return ""
}

var (
	firstStatement = regexp.MustCompile(`(?m)^[ \t]*([^\s#!].*)`)
	tableHeader    = regexp.MustCompile(`^\[\[?[\w .\-"']+\]\]?\s*(#.*)?$`)
	assignment     = regexp.MustCompile(`^(export\s+)?[^\s=:{\[]+\s*=`)
	yamlStart      = regexp.MustCompile(`^\s*[\w#-]`)
	envName        = regexp.MustCompile(`^[A-Z_][A-Z0-9_]*$`)
)

func startsAsJSON(text string) bool { return strings.IndexAny(strings.TrimSpace(text), "{[") == 0 }

// detect reads text whose format was not specified. named is the format that the file's name implies.
func detect(raw string, named Format, o Options) (*File, error) {
	text := unixLines.Replace(raw)
	// Trust the content over the name, because a shell redirection can give an export any name.
	if format := exportFormat(text); format != "" {
		return parse(raw, format, o)
	}
	if named != "" { // Without a name, or with the right one, the rules below find the format for much less.
		if format := treeFormat(text); format != named && isTreeExport(text, format) {
			return parse(raw, format, o)
		}
	}
	var first string
	if m := firstStatement.FindStringSubmatch(text); m != nil {
		first = m[1]
	}
	switch {
	case named == Properties && looksLikeYAML(text) && !o.Lenient:
		return nil, errors.New("the file is named like properties but quotes its values like YAML: pass --format yaml to remove the quotes, or --format properties to keep them")
	case named == TOML, named == Env, named == Properties, named == CSV:
		return parse(raw, named, o)
	case named == "" && tableHeader.MatchString(first) && !json.Valid([]byte(text)):
		return parse(text, TOML, o)
	}
	// Text that looks like JSON must be valid JSON, because the YAML parser would accept many mistakes and misread
	// them. A file named .json may still hold YAML, because `cleat kv export > keys.json` writes YAML.
	isJSON := named != YAML && (startsAsJSON(first) || strings.HasPrefix(first, "//") || strings.HasPrefix(first, "/* ")) && !isYAMLKey(first) ||
		named == JSON && !yamlStart.MatchString(text) && !isYAMLKey(first) || json.Valid([]byte(text))
	docs, err := parseTree(text, isJSON)
	var f *File
	if err == nil {
		format := YAML
		if isJSON {
			format = JSON
		}
		if !o.Nested { // A nested export must return the file itself, even if it is a manifest.
			format = cmp.Or(formatOfTool(docs, isJSON), format)
		}
		f, err = readTree(text, docs, format, o)
	}
	switch notFlat := err != nil || len(f.parents) > 0; {
	case notFlat && named == "" && isTreeExport(text, treeFormat(text)): // The options do not fit the export.
	case notFlat && named == "" && assignment.MatchString(first):
		return parseAssignments(text, o)
	case notFlat && named == "" && !isJSON && !isYAMLKey(first) && isCSV(raw):
		return parse(raw, CSV, o)
	case err != nil && isJSON && docs == nil && named == "":
		return nil, fmt.Errorf("%w; if the file is YAML, pass --format yaml", err)
	}
	return f, err
}

// exportFormat returns the format of text that Write or `-o csv` wrote. It returns "" for YAML, JSON and any other text.
func exportFormat(text string) Format {
	if format := markedFormat(text); format != "" {
		return format
	}
	if header, _, _ := strings.Cut(text, "\n"); exportedColumns.MatchString(header) {
		return CSV
	}
	return ""
}

// treeFormat returns the format that text has if it is a YAML or JSON export.
func treeFormat(text string) Format {
	if startsAsJSON(text) && json.Valid([]byte(text)) {
		return JSON
	}
	return YAML
}

// isTreeExport reports whether Write wrote text as YAML or JSON. Such exports have no marker line, so it exports the
// keys again and compares the text.
func isTreeExport(text string, format Format) bool {
	trimmed := strings.TrimSpace(text)
	first, _, _ := strings.Cut(trimmed, "\n")
	if format == YAML && !strings.Contains(first+" ", ": ") && !strings.HasPrefix(first, "? ") {
		return false // The YAML parser would read all of a CSV file as one string.
	}
	f, err := parse(text, format, Options{})
	if err != nil {
		return false
	}
	var again strings.Builder
	err = Write(&again, f.Keys, format)
	return err == nil && strings.TrimSpace(again.String()) == trimmed
}

var exportedColumns = regexp.MustCompile(`^(key,value,encoding|(bucket,)?key,[a-z_,]*,encoding,value[a-z_,]*)$`)

// markedFormat returns the format that the first line of an export names, or "".
func markedFormat(text string) Format {
	for _, format := range []Format{TOML, Env, Properties} {
		if strings.HasPrefix(text, mark(format)) {
			return format
		}
	}
	return ""
}

// looksLikeYAML reports whether text is a flat YAML mapping with quoted or block values, such as an edited export.
// Parsing it as Java properties would give different values.
func looksLikeYAML(text string) bool {
	docs, err := parseTree(text, false)
	if err != nil || docs[0].Kind != yaml.MappingNode {
		return false
	}
	styled := false
	for i, n := range docs[0].Content {
		if i%2 == 0 && n.Style == 0 && strings.Contains(n.Value, "=") {
			return false
		}
		styled = styled || n.Style != 0 || isBinary(n)
	}
	return styled
}

// yamlKey matches the first line of a YAML mapping, but not a JSON member that is followed by a comma.
var yamlKey = regexp.MustCompile(`^(\? |([\w/=.-]+|'[^']*'):(\s|$)|"[^"]*":$|"[^"]*": .*[^,]$|"[^"]*": .$)`)

func isYAMLKey(line string) bool { return yamlKey.MatchString(line) }

// formatOfTool detects a Consul or etcd export or a Kubernetes ConfigMap, and otherwise returns "". A flat export never
// matches, because it has no lists and no nested mappings other than binary values.
func formatOfTool(docs []*yaml.Node, isJSON bool) Format {
	root := docs[0]
	nested := func(n *yaml.Node, name string) bool {
		n = field(n, name)
		return n != nil && n.Kind != yaml.ScalarNode && !isBinary(n)
	}
	isManifest := func(n *yaml.Node) bool {
		return field(n, "apiVersion") != nil && field(n, "kind") != nil &&
			slices.ContainsFunc([]string{"metadata", "data", "binaryData", "items"}, func(name string) bool { return nested(n, name) })
	}
	switch {
	case isJSON && root.Kind == yaml.SequenceNode && (len(root.Content) == 0 || isConsulEntry(root.Content[0])):
		return Consul
	case isJSON && (field(field(root, "header"), "cluster_id") != nil || nested(root, "header") && nested(root, "kvs")):
		return Etcd
	case slices.ContainsFunc(docs, isManifest):
		return ConfigMap
	}
	return ""
}

// parseAssignments reads KEY=VALUE lines, which may be .env, TOML or Java properties. These formats treat quotes,
// comments and backslashes differently, so a file is rejected if its meaning depends on which format is assumed.
func parseAssignments(text string, o Options) (*File, error) {
	if o.Nested && isTOML(text) {
		return parse(text, TOML, o)
	}
	trial := Options{Lenient: true, Flatten: true, InvalidKeys: Rename} // Ignore all problems except syntax errors.
	env, envErr := parse(text, Env, trial)
	if envErr == nil && !slices.ContainsFunc(slices.Collect(maps.Keys(env.Keys)), func(k string) bool { return !envName.MatchString(k) }) {
		return parse(text, Env, o)
	}
	toml, tomlErr := parse(text, TOML, trial)
	if isTOML(text) && (tomlErr != nil || envErr != nil || maps.EqualFunc(env.Keys, toml.Keys, bytes.Equal)) {
		return parse(text, TOML, o)
	}
	properties, err := parse(text, Properties, trial)
	if envErr == nil && err == nil && maps.EqualFunc(env.Keys, properties.Keys, bytes.Equal) {
		return parse(text, Properties, o)
	}
	const advice = "pass --format env, --format properties or --format toml"
	if envErr != nil {
		return nil, fmt.Errorf("cannot detect the format: %s (read as .env: %s)", advice, envErr.Error())
	}
	line := 1
	for _, e := range slices.Backward(env.docs[0].entries) {
		if err != nil || !bytes.Equal(e.value, properties.Keys[rename(e.key)]) {
			line = e.line
		}
	}
	return nil, errorAt(line, "the meaning depends on the file's format: %s", advice)
}
