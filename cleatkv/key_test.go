package cleatkv_test

import (
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/kv"
)

func TestKeyVectors(t *testing.T) {
	var vectors struct {
		Keys       [][2]json.RawMessage
		NotEncoded []string `json:"not_encoded"`
		NotUTF8    []string `json:"not_utf8"` // those of NotEncoded whose parts only a Go string can hold
	}
	check(json.Unmarshal(must(os.ReadFile("../clients/testdata/key-vectors.json")), &vectors))
	if len(vectors.Keys) == 0 || len(vectors.NotEncoded) == 0 {
		t.Fatal("there are no vectors")
	}
	for _, vector := range vectors.Keys {
		var parts []string
		var key string
		check(errors.Join(json.Unmarshal(vector[0], &parts), json.Unmarshal(vector[1], &key)))
		decoded, err := cleatkv.KeyParts(key)
		if got := cleatkv.Key(parts[0], parts[1:]...); got != key || !slices.Equal(decoded, parts) {
			t.Errorf("%q encodes as %q, and %q decodes as %q, %v", parts, got, key, decoded, err)
		}
	}
	for _, key := range vectors.NotEncoded {
		if parts, err := cleatkv.KeyParts(key); (err == nil) != slices.Contains(vectors.NotUTF8, key) {
			t.Errorf("%q decodes as %q, %v", key, parts, err)
		}
	}
}

func FuzzKey(f *testing.F) {
	for _, seed := range []string{"", "_cleat", "a.>", "\xff=%", "=41", "=2E.="} {
		f.Add(seed, "b")
	}
	f.Fuzz(func(t *testing.T, a, b string) {
		key := cleatkv.Key(a, b)
		_, ofLock := kv.LockOf("lock." + key + ".lease")
		if parts, err := cleatkv.KeyParts(key); !kv.ValidKey(key) || ofLock || !slices.Equal(parts, []string{a, b}) {
			t.Errorf("%q and %q encode as %q, which decodes as %q, %v", a, b, key, parts, err)
		}
		if parts, err := cleatkv.KeyParts(a); err == nil && cleatkv.Key(parts[0], parts[1:]...) != a {
			t.Errorf("%q is a second spelling of %q", a, parts)
		}
	})
}

func TestInvalidKeyNamesTheEncoding(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	const key = "user:42"
	_, _, errIncrement := r.b.Increment(r.ctx, key, 1)
	_, errTouch := r.b.Touch(r.ctx, key)
	_, errLock := r.b.Lock(r.ctx, key)
	_, errRegister := r.b.Register(r.ctx, key, nil)
	errPut := r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
		tx.Put(key, nil)
		return nil
	})
	for i, err := range []error{errIncrement, errTouch, errLock, errRegister, errPut} {
		if !errors.Is(err, jetstream.ErrInvalidKey) || strings.Count(err.Error(), "cleatkv.Key") != 1 {
			t.Errorf("call %d: %v", i, err)
		}
	}
}
