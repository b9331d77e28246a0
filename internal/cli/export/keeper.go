package export

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// Keeper renders the successive states of a watch, and refuses those that result from an accident instead of a write.
type Keeper struct {
	Renderer *Renderer
	File     File

	following bool // a state has been accepted
	losses    int  // of that state
	shaped    bool
}

// Render returns the file for a state, or the reason to keep the existing file.
func (k *Keeper) Render(s *kvclient.State) (*Content, error) {
	r, keys := k.Renderer, k.Renderer.selected(s.Keys)
	guarded := !r.AllowEmpty && k.File.exists()
	// Keys that clients delete may leave the file empty. Keys that are lost, or were never there, may not.
	suspect, since := guarded && (!k.following || s.Losses != k.losses), ""
	if s.Losses != k.losses {
		since = " since " + s.LastLoss
	}
	switch {
	case !guarded:
	case s.Hidden != "":
		return nil, held("the user may no longer read key %s", s.Hidden)
	case suspect && keys.Empty():
		return nil, held("no key matches %s%s", r.Filter, since)
	case r.Nested && !r.shaped(keys) && (k.shaped || isMarkedShaped(k.File.Path)):
		return nil, held("the shape %s has vanished%s: import the file again with --nested", keyfile.Join(r.Prefix, keyfile.ShapeKey), since)
	}
	c, err := r.render(keys)
	if err != nil {
		return nil, err
	}
	if suspect && r.Template != nil && len(bytes.TrimSpace(c.Data)) == 0 {
		return nil, held("the template produces no text%s", since)
	}
	k.following, k.losses, k.shaped = true, s.Losses, c.Shaped
	return c, nil
}

// ExistingKeys returns the keys from which the existing file was probably exported, where its format reveals them.
func (k *Keeper) ExistingKeys() []string {
	r := k.Renderer
	data, err := k.File.read()
	if err != nil || r.Template != nil || r.EnvNames || r.Format == Raw {
		return nil
	}
	f, err := keyfile.Read(data, keyfile.Options{Format: r.Format, Prefix: r.Prefix, Nested: r.Nested, Flatten: r.Nested})
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(f.Keys)), func(key string) bool { return !r.matches(key) || keyfile.IsShapeKey(key) })
}

func held(format string, args ...any) error {
	return fmt.Errorf("%s (--allow-empty overrides this)", fmt.Sprintf(format, args...))
}
