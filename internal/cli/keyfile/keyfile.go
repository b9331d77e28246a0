// Package keyfile reads and writes files of keys and values for `cleat kv import`, `export` and `diff`.
//
// A file is either read as its author meant it or rejected with the line and the cause. Every format feeds one
// collector, which validates the keys and rejects duplicates. Values are never type-converted or expanded: the number
// 1.10 is stored as "1.10", and $HOME as "$HOME".
package keyfile

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/cleatkv/cleat/internal/kv"
)

// Keys maps keys to their values.
type Keys map[string][]byte

// Format is a file format. The zero value asks Read to detect it. Format implements pflag.Value.
type Format string

// The formats that Read accepts. Write supports YAML and JSON.
const (
	YAML       Format = "yaml"
	JSON       Format = "json"
	TOML       Format = "toml"
	Env        Format = "env"
	Properties Format = "properties"
	Consul     Format = "consul"    // the output of `consul kv export`
	Etcd       Format = "etcd"      // the output of `etcdctl get -w json`
	ConfigMap  Format = "configmap" // Kubernetes ConfigMaps, in YAML or JSON
)

// Formats lists the names of the formats.
func Formats() []string {
	return []string{string(YAML), string(JSON), string(TOML), string(Env), string(Properties), string(Consul), string(Etcd), string(ConfigMap)}
}

var formatAliases = map[string]Format{"auto": "", "yml": YAML, "dotenv": Env, "etcdctl": Etcd, "k8s": ConfigMap, "kubernetes": ConfigMap}

func (f *Format) String() string { return string(*f) }
func (f *Format) Type() string   { return "FORMAT" }

// Set accepts the name of a format or a common alias.
func (f *Format) Set(name string) error {
	name = strings.ToLower(strings.TrimPrefix(name, "."))
	if alias, ok := formatAliases[name]; ok {
		*f = alias
		return nil
	}
	for _, known := range Formats() {
		if name == known {
			*f = Format(name)
			return nil
		}
	}
	return fmt.Errorf("use one of %s", strings.Join(Formats(), ", "))
}

// Options control how a file is read.
type Options struct {
	Name    string // the file's name, a hint for detection; "" for standard input
	Format  Format // overrides detection
	Flatten bool   // turn nested mappings and lists into dotted keys
}

// File is the content of a file.
type File struct {
	Format Format
	Keys   Keys
	Notes  []string // parts of the file that a bucket cannot represent

	flatten bool
	lines   map[string]int // the line that defines each key
	visited int            // nodes visited, to bound the expansion of YAML aliases
}

// Read parses a file. An empty file is an error, because a failed export leaves one behind and a pruning import would
// then delete every key.
func Read(data []byte, o Options) (*File, error) {
	format := o.Format
	if format == "" {
		format = FormatOfName(o.Name)
	}
	text, err := Decode(data)
	if errors.Is(err, errEncoding) && format == Properties && !strings.ContainsRune(string(data), 0) {
		text, err = fromLatin1(data), nil // Java falls back to ISO 8859-1 in the same way.
	}
	if err != nil {
		return nil, err
	}
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
	if strings.TrimSpace(text) == "" {
		return nil, errEmpty
	}
	read := parse
	if o.Format == "" {
		read = detect
	}
	f, err := read(text, format, o.Flatten)
	if err != nil {
		return nil, explainPaste(text, err)
	}
	return f, nil
}

var noBreakSpace = regexp.MustCompile(`(?m)^ *([^\s:=]+ *[:=] *)?\x{a0}`)

// explainPaste adds the likely cause to an error if the text was pasted from a web page. Parsers report such text with
// misleading messages, often on a later line.
func explainPaste(text string, err error) error {
	if strings.HasPrefix(strings.TrimSpace(text), "```") {
		return errorAt(lineAt(text, strings.Index(text, "```")), "the file starts with a Markdown code fence: remove the ``` lines")
	}
	if at := noBreakSpace.FindStringIndex(text); at != nil {
		return fmt.Errorf("%w; line %d has a no-break space (U+00A0) where a plain space belongs", err, lineAt(text, at[0]))
	}
	return err
}

var errEmpty = errors.New("the file is empty; to import no keys, write {}")

func newFile(format Format, flatten bool) *File {
	return &File{Format: format, Keys: Keys{}, flatten: flatten, lines: map[string]int{}}
}

// parse reads text in a known format.
func parse(text string, format Format, flatten bool) (*File, error) {
	f := newFile(format, flatten)
	var err error
	switch format {
	case TOML:
		err = f.readTOML(text)
	case Env:
		err = f.readEnv(text)
	case Properties:
		err = f.readProperties(text)
	default:
		docs, err := parseTree(text, format == JSON || format == Consul || format == Etcd || format == ConfigMap && startsAsJSON(text))
		if err != nil {
			return nil, err
		}
		return readTree(docs, format, flatten)
	}
	if err == nil && len(f.Keys) == 0 {
		err = errors.New("the file has no keys")
	}
	return f, err
}

// add records a key that every NATS client accepts.
func (f *File) add(line int, key string, value []byte) error {
	if !kv.ValidKey(key) {
		return InvalidKey(line, key)
	}
	return f.addUnchecked(line, key, value)
}

func (f *File) addUnchecked(line int, key string, value []byte) error {
	if first, ok := f.lines[key]; ok {
		return errorAt(line, "duplicate key %s, first defined on line %d", key, first)
	}
	f.lines[key], f.Keys[key] = line, append([]byte{}, value...)
	return nil
}

func (f *File) note(line int, format string, args ...any) {
	f.Notes = append(f.Notes, errorAt(line, format, args...).Error())
}

// InvalidKey is the error for a key that NATS clients reject.
func InvalidKey(line int, key string) error {
	return errorAt(line, "invalid key %q: use letters, digits, - / _ = and single dots between them", key)
}

func errorAt(line int, format string, args ...any) error {
	return fmt.Errorf("line %d: %w", line, fmt.Errorf(format, args...))
}
