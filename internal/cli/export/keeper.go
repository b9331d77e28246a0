package export

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Keeper renders the successive states of a watch, and refuses those that result from an unintended loss instead of a write.
type Keeper struct {
	Renderer *Renderer
	File     File

	following    bool // a state has been accepted
	restricted   bool // the user could not read all keys at the start; a state may be older than a wider grant
	last         version
	absences     map[string]kvclient.Absence // of the missing keys that matter
	shapeAbsence map[string]kvclient.Absence // see Renderer.NoteLostShape
}

// version describes the last accepted state. Before the first, it has what the existing file reveals.
type version struct {
	keys          []string // sorted; nil if unknown
	missing       []string // sorted; see Renderer.Missing
	shapes        keyfile.Keys
	losses        int
	shaped, whole bool   // see Content
	enclosing     string // see Content
	revision      uint64
	time          time.Time // at which the bucket had these keys
}

// Render returns the file for a state, or the reason to keep the existing file.
func (k *Keeper) Render(ctx context.Context, s *kvclient.State) (*Content, error) {
	r, keys := k.Renderer, k.Renderer.selected(s.Keys)
	k.learn(s)
	missing := r.Missing(k.shapes(s), s.Keys)
	k.forgetOthers(missing)
	if err := r.Incomplete(s.Keys); err != nil {
		return nil, err
	}
	c, failed := r.Render(s.Keys)
	e := &evidence{guarded: !r.AllowEmpty && k.File.exists(), following: k.following, newLoss: s.Losses != k.last.losses,
		hidden: s.Hidden != "", empty: keys.Empty(), shapeGone: r.Nested && !r.shaped(keys) && k.last.shaped,
		blank:  failed == nil && r.Template != nil && c.large == nil && len(bytes.TrimSpace(c.Data)) == 0,
		nested: r.Nested, opaque: r.Template != nil || r.EnvNames, wasWhole: k.last.whole, keysUnknown: k.last.keys == nil}
	if err := k.examineRemainder(ctx, s, e); err != nil {
		return nil, err
	}
	if err := cmp.Or(k.refusal(s, e), failed); err != nil {
		return nil, err
	}
	if err := k.examineMissing(ctx, s, e, missing, c); err != nil {
		return nil, err
	}
	if err := k.refusal(s, e); err != nil {
		return nil, err
	}
	if err := k.examineFirst(ctx, s, e, c); err != nil {
		return nil, err
	}
	c.NoteMissing(s.Keys, missing, k.absences)
	r.NoteLostShape(ctx, c, s.Lookup, k.shapeAbsence)
	if k.last.enclosing != "" && !c.Shaped && !keys.Empty() {
		c.warn("names and types are now inferred, because the shape no longer describes this section", []string{k.last.enclosing})
	}
	current := time.Now()
	if k.following && s.Revision == k.last.revision { // The call is repeated, perhaps during an outage.
		current = k.last.time
	}
	k.following = true
	k.last = version{keys: k.matching(s.Keys), missing: missing, shapes: s.Keys.Shapes(), losses: s.Losses,
		shaped: c.Shaped, whole: c.Whole, enclosing: c.Enclosing, revision: s.Revision, time: current}
	return c, nil
}

// learn updates the absences. The first call also examines the existing file.
func (k *Keeper) learn(s *kvclient.State) {
	if k.absences == nil {
		k.absences, k.shapeAbsence = map[string]kvclient.Absence{}, map[string]kvclient.Absence{}
		k.last = version{keys: k.ExistingKeys(), shaped: readMark(k.File.Path, shapedMark) != "",
			whole: readMark(k.File.Path, wholeMark) != "", enclosing: readMark(k.File.Path, enclosingMark)}
		if info, err := os.Stat(k.File.Path); err == nil {
			k.last.time = info.ModTime()
		}
	}
	for key, absence := range s.Gone { // order: into a map
		k.absences[key] = k.absences[key].Update(absence)
	}
	maps.DeleteFunc(k.absences, func(key string, _ kvclient.Absence) bool {
		_, exists := s.Keys[key]
		return exists
	})
}

// forgetOthers drops the absences of keys that neither a shape nor the file has, because keys may come and go forever.
func (k *Keeper) forgetOthers(missing []string) {
	if k.following {
		maps.DeleteFunc(k.absences, func(key string, _ kvclient.Absence) bool {
			return !has(missing, key) && !has(k.last.keys, key) && k.last.shapes[key] == nil
		})
	}
}

// shapes returns those of a state, and those of the last version that have gone without a delete.
func (k *Keeper) shapes(s *kvclient.State) keyfile.Keys {
	shapes := s.Keys.Shapes()
	for key, value := range k.last.shapes { // order: into a map
		if k.absences[key].Cause != kvclient.Deleted && s.Keys.Covering(keyfile.Join(keyfile.PrefixOf(key), ">")) == "" {
			shapes[key] = value
		}
	}
	return shapes
}

// examineRemainder adds the evidence that can clear a state without content or shape. That takes requests, so it gathers
// only what can change the verdict.
func (k *Keeper) examineRemainder(ctx context.Context, s *kvclient.State, e *evidence) (err error) {
	if e.doubt() == keepShapeless {
		if e.sectionDropped, err = k.sectionDropped(ctx, s); err != nil {
			return err
		}
	}
	if !e.deletesCanExplain() {
		return nil
	}
	gone := absent(k.last.keys, s.Keys)
	if err := s.Lookup.Resolve(ctx, gone, k.absences, k.last.time); err != nil {
		return err
	}
	for _, key := range gone {
		e.gone = append(e.gone, k.absences[key].Cause)
	}
	for key, absence := range k.absences { // order: any one will do
		e.newerMarker = e.newerMarker || k.Renderer.matches(key) && absence.Marked.After(k.last.time)
	}
	if !e.allDeleted() && e.markerCanProve() {
		e.uneventful, err = s.Lookup.Uneventful(ctx, k.last.time)
	}
	return err
}

// examineMissing adds the evidence about the keys that a shape names, but that have no value.
func (k *Keeper) examineMissing(ctx context.Context, s *kvclient.State, e *evidence, missing []string, c *Content) error {
	if err := s.Lookup.Resolve(ctx, missing, k.absences, k.last.time); err != nil {
		return fmt.Errorf("cannot find out why keys are missing: %w", err)
	}
	for _, key := range missing {
		e.missing = append(e.missing, missingKey{key, k.absences[key].Cause, has(k.last.keys, key), has(k.last.missing, key)})
	}
	if e.lostKey() != "" {
		e.sameContent = k.File.holds(c)
	}
	return nil
}

// examineFirst refuses a first state that lacks settings of the existing file, if the user's grants may be the cause and
// the file does not reveal their keys.
func (k *Keeper) examineFirst(ctx context.Context, s *kvclient.State, e *evidence, c *Content) error {
	if k.following || !e.guarded || k.Renderer.Format == Raw {
		return nil
	}
	if !k.restricted {
		all, err := s.Lookup.Client.ReadsAll(ctx, s.Lookup.Bucket, k.Renderer.Filter)
		if all || err != nil {
			return err
		}
		k.restricted = true
	}
	return k.refuseUntraced(ctx, s.Lookup, c, s.Keys, k.absences)
}

// refusal words the verdict. It returns nil if the file follows the bucket.
func (k *Keeper) refusal(s *kvclient.State, e *evidence) error {
	r, since := k.Renderer, ""
	if e.newLoss {
		since = " since " + s.LastLoss
	}
	switch e.verdict() {
	case keepHidden:
		return hiddenError(s.Hidden)
	case keepEmpty: // The usual cause is a wrong name, or a host that starts before the first put. --allow-empty is no remedy.
		if !subject.HasWildcard(r.Filter) {
			return heldError{fmt.Errorf("no key matches %s%s: check its name, or write it with cleat kv put", r.Filter, since)}
		}
		return unmatchedError(r.Filter + since)
	case keepShapeless:
		shape := cmp.Or(k.last.enclosing, k.last.shapes.Covering(r.Filter), keyfile.Join(r.Prefix, keyfile.ShapeKey))
		return held("the shape %s has vanished%s: import the file again with --nested", shape, since)
	case keepBlank:
		return held("the template produces no text%s", since)
	case keepLost:
		key := e.lostKey()
		return held("the shape names key %s, but %s: undo that, or delete the key", key, k.absences[key].Reason)
	default:
		return nil
	}
}

// RefuseUnmatched returns an error if c would replace the file's content. It is for a single export whose filter matches
// neither a key nor a marker.
func (k *Keeper) RefuseUnmatched(c *Content) error {
	if k.Renderer.AllowEmpty || !k.File.Differs(c) {
		return nil
	}
	return &cli.Error{Code: cli.ExitNotFound, Err: unmatchedError(k.Renderer.Filter)}
}

func unmatchedError(what string) error {
	return heldError{fmt.Errorf("no key matches %s: check the filter, or write the keys (--allow-empty would empty the file)", what)}
}

// sectionDropped reports whether the enclosing shape still exists, but no longer describes the file. That is the result
// of a write, so the file follows the keys that remain.
func (k *Keeper) sectionDropped(ctx context.Context, s *kvclient.State) (bool, error) {
	key, keys, q := k.last.enclosing, s.Keys, s.Lookup
	if _, read := keys[key]; key != "" && !read { // A restarted watch reads only the section.
		entries, err := q.Client.Entries(ctx, q.Bucket, key, true)
		if err != nil && !natskv.Denied(err) {
			return false, err
		}
		keys = kvclient.Values(entries)
	}
	_, exists := keys[key]
	return exists && keys.Covering(k.Renderer.Filter) == "", nil
}

// matching returns the sorted keys that the filter selects.
func (k *Keeper) matching(all keyfile.Keys) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(key string) bool { return !k.Renderer.matches(key) })
}

func has(sorted []string, key string) bool {
	_, found := slices.BinarySearch(sorted, key)
	return found
}

// ExistingKeys returns the keys from which the existing file was probably exported, where its format reveals them.
func (k *Keeper) ExistingKeys() []string {
	r := k.Renderer
	if r.Template != nil || r.EnvNames || r.Format == Raw {
		return nil
	}
	data, err := k.File.read()
	if err != nil {
		return nil
	}
	f, err := keyfile.Read(data, keyfile.Options{Format: r.Format, Prefix: r.Prefix, Nested: r.Nested, Flatten: r.Nested})
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(k.matching(f.Keys), keyfile.IsShapeKey)
}

func held(format string, args ...any) error {
	return heldError{fmt.Errorf("%s (--allow-empty overrides this)", fmt.Sprintf(format, args...))}
}
