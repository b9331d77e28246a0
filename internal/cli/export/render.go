// Package export turns keys into the file or directory that an application reads, and replaces it only with a good one.
// A Renderer produces the content, a File checks and installs it, and a Keeper decides whether a watch may replace it.
package export

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Raw is the format of a file that is the value of one key.
const Raw keyfile.Format = "raw"

// Renderer produces the content of a file.
type Renderer struct {
	Filter     string // names full keys, all of them below Prefix
	Prefix     string // is stripped from the keys
	Format     keyfile.Format
	Template   *Template // replaces Format
	Nested     bool
	EnvNames   bool
	Dir        bool // the Raw value is the archive of a directory
	AllowEmpty bool // a missing Raw key is an empty file, and a Keeper holds nothing back
	Streams    bool // a large file gets no Content.Data; not for a fallback, which stores that
}

// Content is a rendered file.
type Content struct {
	Data      []byte       // see Renderer.Streams
	Tree      archive.Tree // of a directory, and otherwise nil
	Keys      int
	Shaped    bool     // a shape gave it its structure
	Enclosing string   // the key of that shape, if the file is a section of it
	Whole     bool     // it has every key that a shape names, except deleted ones
	Sources   string   // the compressed names of its keys, if the file does not reveal them; "" if they are too many
	Omitted   []string // the quoted keys that a flat format cannot hold
	Warnings  []Warning

	large *largeFile
}

// Equal reports whether two contents give the same files. nil equals nothing.
func (c *Content) Equal(other *Content) bool {
	return c != nil && other != nil && c.Sum() == other.Sum() &&
		maps.EqualFunc(c.Tree, other.Tree, func(a, b archive.Entry) bool { return a.Kind == b.Kind && bytes.Equal(a.Data, b.Data) })
}

// Warning names the keys that the file's reader may misread.
type Warning struct {
	Text string
	Keys []string
}

func (c *Content) warn(text string, keys []string) {
	if len(keys) > 0 {
		c.Warnings = append(c.Warnings, Warning{text, keys})
	}
}

// Flat reports whether the file lists keys and values, as a bucket stores them.
func (r *Renderer) Flat() bool { return !r.Nested && r.Template == nil && r.Format != Raw }

func (r *Renderer) matches(key string) bool { return subject.Match(r.Filter, key) }

// selected returns the keys that belong in the file, without the prefix. A section gets its part of the enclosing shape.
func (r *Renderer) selected(all keyfile.Keys) keyfile.Keys {
	keys, dataOnly := keyfile.Keys{}, r.Nested || r.EnvNames || r.Template != nil
	scope := keyfile.Join(r.Prefix, ">")
	for key, value := range all { // order: into a map
		wanted := r.matches(key)
		if dataOnly && keyfile.IsShapeKey(key) {
			wanted = r.Nested && subject.Match(scope, key)
		} else if dataOnly && strings.Contains(key, "._cleat.") { // the state of a lock
			wanted = false
		}
		if wanted {
			keys[strings.TrimPrefix(key, r.Prefix+".")] = value
		}
	}
	if key := all.Covering(scope); key != "" && r.Nested {
		if shape := keyfile.SectionOf(key, all[key], r.Prefix); shape != nil {
			keys[keyfile.ShapeKey] = shape
		}
	}
	return keys
}

func (r *Renderer) shaped(keys keyfile.Keys) bool {
	return r.Nested && slices.ContainsFunc(slices.Collect(maps.Keys(keys)), keyfile.IsShapeKey)
}

// Incomplete returns an error if an import or a rollback has written only a part of the file's keys.
func (r *Renderer) Incomplete(all keyfile.Keys) error {
	if key := all.Incomplete(r.Filter); key != "" && r.Format != Raw {
		return fmt.Errorf("%w, as %s records: if it has stopped, repeat it or roll it back", errIncomplete, key)
	}
	return nil
}

// Missing returns the keys of the file that shapes name, but that have no value.
func (r *Renderer) Missing(shapes, all keyfile.Keys) []string {
	return absent(shapes.Named(r.Filter), all)
}

func absent(keys []string, all keyfile.Keys) []string {
	return slices.DeleteFunc(slices.Clone(keys), func(key string) bool {
		_, exists := all[key]
		return exists
	})
}

// NoteMissing warns of the Missing keys that are not known to be deleted, and sets Whole.
func (c *Content) NoteMissing(all keyfile.Keys, missing []string, absences map[string]kvclient.Absence) {
	doubtful := slices.DeleteFunc(slices.Clone(missing), func(key string) bool { return absences[key].Cause == kvclient.Deleted })
	c.warn("the export lacks keys that its shape names, and they may be lost instead of deleted; restore them, "+
		"or import the file again with --nested", doubtful)
	c.Whole = len(doubtful) == 0 && len(all.Shapes()) > 0
}

// NoteLostShape warns if the retention window proves that the shape of a nested file was lost, because nothing names the
// keys that were lost with it. absences keeps the answer between calls.
func (r *Renderer) NoteLostShape(ctx context.Context, c *Content, q kvclient.Lookup, absences map[string]kvclient.Absence) {
	if !r.Nested || c.Shaped {
		clear(absences)
		return
	}
	key := keyfile.Join(r.Prefix, keyfile.ShapeKey)
	if q.Resolve(ctx, []string{key}, absences, time.Time{}) == nil && absences[key].Cause == kvclient.Lost {
		c.warn("the export may lack keys, because its shape is lost too; roll back, or import the file again with --nested", []string{key})
	}
}

// Render returns the file for a bucket's keys.
func (r *Renderer) Render(all keyfile.Keys) (c *Content, err error) {
	keys := r.selected(all)
	c = &Content{Keys: len(keys), Shaped: r.shaped(keys), Sources: r.sources(keys)}
	switch {
	case r.Template != nil:
		err = r.fill(c, func(w io.Writer) error { return r.Template.execute(w, keys) })
	case r.Nested:
		_, ownShape := all[keyfile.Join(r.Prefix, keyfile.ShapeKey)]
		if !ownShape {
			c.Enclosing = all.Covering(keyfile.Join(r.Prefix, ">"))
		}
		nesting := keyfile.Nesting{Format: r.Format, Prefix: r.Prefix, Section: !ownShape, Selects: r.matches}
		err = r.fill(c, func(w io.Writer) error { return nesting.Write(w, keys) })
	case r.Format != Raw:
		err = r.renderFlat(c, keys)
	case len(keys) == 0 && !r.AllowEmpty:
		err = &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("%w: %s", errNoKey, r.Filter)}
	case len(keys) == 0 && r.Dir:
		c.Tree = archive.Tree{}
	case r.Dir:
		c.Tree, err = archive.Unpack(all[r.Filter])
	default:
		c.Data = keys[strings.TrimPrefix(r.Filter, r.Prefix+".")]
	}
	return c, err
}

var (
	shellName   = regexp.MustCompile(`^[A-Za-z_]\w*$`)
	notInName   = regexp.MustCompile(`\W`)
	placeholder = regexp.MustCompile(`\$\{[^}]+\}`)
)

// envName turns db.host into DB_HOST.
func envName(key string) string {
	name := strings.ToUpper(notInName.ReplaceAllString(key, "_"))
	if !shellName.MatchString(name) {
		return "_" + name
	}
	return name
}

func (r *Renderer) renderFlat(c *Content, keys keyfile.Keys) error {
	written, origins := keyfile.Keys{}, map[string]string{}
	var nonstandard, rejected, unexpanded []string
	for _, name := range slices.Sorted(maps.Keys(keys)) {
		key, value := keyfile.Join(r.Prefix, name), keys[name]
		if r.EnvNames {
			name = envName(name)
			if other, taken := origins[name]; taken {
				return fmt.Errorf("keys %s and %s would both become the variable %s: rename one of them", other, key, name)
			}
			origins[name] = key
		}
		if !r.Format.Holds(name, value) {
			c.Omitted = append(c.Omitted, strconv.Quote(key))
			continue
		}
		written[name] = value
		if !kv.ValidKey(name) {
			nonstandard = append(nonstandard, strconv.Quote(key))
		}
		if r.Format == keyfile.Env && !shellName.MatchString(name) {
			rejected = append(rejected, key)
		}
		if r.Format == keyfile.Env && placeholder.Match(value) {
			unexpanded = append(unexpanded, key)
		}
	}
	c.warn("most clients reject these keys, so the export marks them as nonstandard", nonstandard)
	c.warn("a shell rejects these names; convert them with --env-names", rejected)
	c.warn("these values have a ${...} that is exported as text, so a shell does not expand it", unexpanded)
	if r.Format == keyfile.Env {
		c.warn("these values are escaped for a shell, and a dotenv library may keep the backslashes; use another format for it",
			keyfile.EscapedInEnv(written))
	}
	c.Keys = len(written)
	return r.fill(c, func(w io.Writer) error { return keyfile.Write(w, written, r.Format) })
}
