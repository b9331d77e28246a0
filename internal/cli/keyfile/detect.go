package keyfile

import (
	"bytes"
	"encoding/json"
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
	case ".json":
		return JSON
	case ".toml":
		return TOML
	case ".properties":
		return Properties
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
func detect(text string, named Format, flatten bool) (*File, error) {
	var first string
	if m := firstStatement.FindStringSubmatch(text); m != nil {
		first = m[1]
	}
	switch {
	case named == TOML, named == Env, named == Properties:
		return parse(text, named, flatten)
	case named == "" && tableHeader.MatchString(first) && !json.Valid([]byte(text)):
		return parse(text, TOML, flatten)
	}
	// Text that looks like JSON must be valid JSON, because the YAML parser would accept many mistakes and misread
	// them. A file named .json may still hold YAML, because `cleat kv export > keys.json` writes YAML.
	isJSON := named != YAML && (startsAsJSON(first) || strings.HasPrefix(first, "//") || strings.HasPrefix(first, "/* ")) && !isYAMLKey(first) ||
		named == JSON && !yamlStart.MatchString(text) && !isYAMLKey(first) || json.Valid([]byte(text))
	docs, err := parseTree(text, isJSON)
	var f *File
	if err == nil {
		f, err = readTree(docs, formatOfTree(docs, isJSON), flatten)
	}
	switch {
	case err != nil && named == "" && assignment.MatchString(first):
		return detectAssignments(text, flatten)
	case err != nil && isJSON && docs == nil && named == "":
		return nil, fmt.Errorf("%w; if the file is YAML, pass --format yaml", err)
	}
	return f, err
}

// yamlKey matches the first line of a YAML mapping, but not a JSON member that is followed by a comma.
var yamlKey = regexp.MustCompile(`^(\? |([\w/=.-]+|'[^']*'):(\s|$)|"[^"]*":$|"[^"]*": .*[^,]$|"[^"]*": .$)`)

func isYAMLKey(line string) bool { return yamlKey.MatchString(line) }

// formatOfTree detects whether parsed documents are a Consul or etcd export, a Kubernetes ConfigMap, or plain JSON or
// YAML. A file from `cleat kv export` always counts as plain, because it has no lists and no nested mappings other than
// binary values.
func formatOfTree(docs []*yaml.Node, isJSON bool) Format {
	root := docs[0]
	nested := func(name string) bool {
		n := field(root, name)
		return n != nil && n.Kind != yaml.ScalarNode && !isBinary(n)
	}
	switch {
	case isJSON && root.Kind == yaml.SequenceNode && (len(root.Content) == 0 || field(root.Content[0], "key") != nil && hasField(root.Content[0], "flags")):
		return Consul
	case isJSON && (field(field(root, "header"), "cluster_id") != nil || nested("header") && nested("kvs")):
		return Etcd
	case field(root, "apiVersion") != nil && field(root, "kind") != nil && slices.ContainsFunc([]string{"metadata", "data", "binaryData", "items"}, nested):
		return ConfigMap
	case isJSON:
		return JSON
	}
	return YAML
}

// detectAssignments reads KEY=VALUE lines, which may be .env, TOML or Java properties. These formats treat quotes,
// comments and backslashes differently, so a file is rejected if its meaning depends on which format is assumed.
func detectAssignments(text string, flatten bool) (*File, error) {
	env, envErr := parse(text, Env, flatten)
	if envErr == nil && !slices.ContainsFunc(slices.Collect(maps.Keys(env.Keys)), func(k string) bool { return !envName.MatchString(k) }) {
		return env, nil
	}
	toml, tomlErr := parse(text, TOML, flatten)
	if isTOML(text) && (tomlErr != nil || envErr != nil || maps.EqualFunc(env.Keys, toml.Keys, bytes.Equal)) {
		return toml, tomlErr
	}
	properties, err := parse(text, Properties, flatten)
	if envErr == nil && err == nil && maps.EqualFunc(env.Keys, properties.Keys, bytes.Equal) {
		return properties, nil
	}
	const advice = "pass --format env, --format properties or --format toml"
	if envErr != nil {
		return nil, fmt.Errorf("cannot detect the format: %s (read as .env: %w)", advice, envErr)
	}
	line := 0
	for key, value := range env.Keys { // order: takes the minimum
		if (err != nil || !bytes.Equal(value, properties.Keys[key])) && (line == 0 || env.lines[key] < line) {
			line = env.lines[key]
		}
	}
	return nil, errorAt(max(line, 1), "the meaning depends on the file's format: %s", advice)
}
