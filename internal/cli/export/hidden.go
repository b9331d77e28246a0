package export

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/klauspost/compress/flate"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/subject"
)

// The server silently leaves out the keys that a user may not read. This file keeps an export from taking them for deleted
// when it replaces a file that an earlier process has written. A running watch notices it by itself; see
// kvclient.State.Hidden.

// Content.Sources must fit beside a file's other extended attributes, for all of which ext4 has 4 KiB.
const sourcesBytesMax, sourcesKeysMax = 3000, 10_000

// sources returns Content.Sources for the selected keys. A flat list needs none, because it names its keys itself.
func (r *Renderer) sources(selected keyfile.Keys) string {
	if r.Format == Raw || r.Flat() && !r.EnvNames {
		return ""
	}
	var keys []string
	for name := range selected { // order: sorted below
		if len(keys) > sourcesKeysMax {
			return ""
		}
		if !keyfile.IsShapeKey(name) && (r.Template == nil || r.Template.mayOmit(name)) {
			keys = append(keys, keyfile.Join(r.Prefix, name))
		}
	}
	slices.Sort(keys)
	var packed bytes.Buffer
	z, _ := flate.NewWriter(&packed, flate.DefaultCompression) // The level is valid, and a buffer cannot fail.
	_, _ = io.WriteString(z, strings.Join(keys, " "))
	_ = z.Close()
	if packed.Len() > sourcesBytesMax {
		return ""
	}
	return packed.String()
}

// recordedKeys returns the keys of the existing file's Content.Sources that the export still selects.
func (k *Keeper) recordedKeys() (keys []string, recorded bool) {
	text, err := io.ReadAll(flate.NewReader(strings.NewReader(readMark(k.File.Path, sourcesMark))))
	if err != nil {
		return nil, false
	}
	r := k.Renderer
	return slices.DeleteFunc(strings.Fields(string(text)), func(key string) bool {
		return !r.matches(key) || r.Template != nil && !r.Template.mayOmit(strings.TrimPrefix(key, r.Prefix+"."))
	}), true
}

// FormerKeys returns the sorted keys that the existing file is known to have.
func (k *Keeper) FormerKeys() []string {
	recorded, _ := k.recordedKeys()
	return slices.Compact(slices.Sorted(slices.Values(append(recorded, k.ExistingKeys()...))))
}

// RefuseHidden returns an error if c would remove a setting from the existing file because the user may no longer read its
// key. It is for a single export whose user may not read the whole filter. all and absences are what it has read.
func (k *Keeper) RefuseHidden(ctx context.Context, q kvclient.Lookup, c *Content, all keyfile.Keys, absences map[string]kvclient.Absence) error {
	if k.Renderer.AllowEmpty || !k.File.Differs(c) {
		return nil
	}
	for _, key := range absent(k.FormerKeys(), all) {
		if !absences[key].Marked.IsZero() {
			continue
		}
		if readable, err := q.Client.ReadsAll(ctx, q.Bucket, key); err != nil {
			return err
		} else if !readable {
			return &cli.Error{Code: cli.ExitAuth, Err: hiddenError(key)}
		}
	}
	return k.refuseUntraced(ctx, q, c, all, absences)
}

func hiddenError(key string) error { return held("the user may no longer read key %s", key) }

// refuseUntraced covers the settings whose keys are unknown, because the file has no Content.Sources or was edited. If the
// user may not read the whole filter, only a marker shows that such a setting was deleted.
func (k *Keeper) refuseUntraced(ctx context.Context, q kvclient.Lookup, c *Content, all keyfile.Keys, absences map[string]kvclient.Absence) (err error) {
	if k.Renderer.AllowEmpty || k.Renderer.Format == Raw || !k.File.Differs(c) {
		return nil
	}
	lost := ""
	switch recorded, traced := k.recordedKeys(); {
	case k.Renderer.EnvNames:
		lost = k.untracedVariable(slices.Concat(recorded, slices.Collect(maps.Keys(all)), markedKeys(absences)))
	case traced:
	case k.Renderer.Template != nil:
		lost, err = k.untracedInTemplate(ctx, q, c, all, absences)
	case k.ExistingKeys() == nil:
		lost = k.untracedLines(c, absences)
	}
	if lost == "" {
		return err
	}
	return &cli.Error{Code: cli.ExitAuth,
		Err: held("the file would lose %s, and the user may not read all keys that match %s", lost, k.Renderer.Filter)}
}

func markedKeys(absences map[string]kvclient.Absence) []string {
	return slices.DeleteFunc(slices.Collect(maps.Keys(absences)), func(key string) bool { return absences[key].Marked.IsZero() })
}

// untracedVariable describes a variable of the existing file that none of the keys explains, or returns "".
func (k *Keeper) untracedVariable(keys []string) string {
	data, err := k.File.read()
	if err != nil {
		return ""
	}
	f, err := keyfile.Read(data, keyfile.Options{Format: keyfile.Env})
	if err != nil { // No export has written it.
		return ""
	}
	for _, key := range keys {
		delete(f.Keys, envName(strings.TrimPrefix(key, k.Renderer.Prefix+".")))
	}
	if len(f.Keys) == 0 {
		return ""
	}
	return "the variable " + slices.Min(slices.Collect(maps.Keys(f.Keys)))
}

// untracedInTemplate describes what the template may have omitted because the user may not read it, or returns "".
func (k *Keeper) untracedInTemplate(ctx context.Context, q kvclient.Lookup, c *Content, all keyfile.Keys, absences map[string]kvclient.Absence) (string, error) {
	r, ranges := k.Renderer, false
	for _, name := range r.Template.optional {
		filter := keyfile.Join(r.Prefix, name)
		if _, present := all[filter]; present || !subject.Overlap(filter, r.Filter) {
			continue
		}
		switch readable, err := q.Client.ReadsAll(ctx, q.Bucket, filter); {
		case err != nil:
			return "", err
		case readable:
		case subject.HasWildcard(filter):
			ranges = true
		default:
			return "any value that it has from key " + filter, nil
		}
	}
	if !ranges {
		return "", nil
	}
	return k.untracedLines(c, absences), nil
}

// untracedLines describes how much shorter the file would get, unless a key was deleted since it was written.
func (k *Keeper) untracedLines(c *Content, absences map[string]kvclient.Absence) string {
	info, err := os.Stat(k.File.Path)
	if err != nil {
		return ""
	}
	for key, absence := range absences { // order: any one will do
		if k.Renderer.matches(key) && absence.Marked.After(info.ModTime()) {
			return ""
		}
	}
	var before, after lineCounter
	if k.File.copyTo(&before) != nil || c.Write(&after) != nil || after >= before {
		return ""
	}
	return fmt.Sprintf("%d of its %d lines", before-after, before)
}

type lineCounter int

func (n *lineCounter) Write(p []byte) (int, error) {
	*n += lineCounter(bytes.Count(p, []byte{'\n'}))
	return len(p), nil
}
