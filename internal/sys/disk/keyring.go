package disk

import (
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sync"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Keys are what an operator sets to have a data directory encrypted.
type Keys struct {
	Key      string
	Previous string // what Key was before, if it was changed
	Cipher   Cipher // of what is written from now on

	// Report is called for harmless damage, for the operator. It must not block.
	Report func(string)

	// Existing is for tools: a directory stays in plain, or under the key that it has, whatever is written.
	Existing bool
}

// The errors of a start with the wrong settings. Nothing was touched then, and nothing is damaged.
var (
	ErrKeyMissing = errors.New("the data is encrypted, but no key is configured: set key in the jetstream block to the key that encrypted it")
	ErrKeyWrong   = errors.New("the data is encrypted with another key: set key in the jetstream block to the key that encrypted it; " +
		"to rotate keys, set key to the new key and prev_key to the old one")
)

// keyring is the file of a data directory that holds its data keys, sealed with the operator's key. It lies there twice,
// each written whole: either is enough, and no file is written with a key that is not in both. To change the operator's key
// is to rewrite this file, and then to encrypt everything with another data key as if it were in plain.
//
//	JSON | "crc32c %08x\n", over all before it
type keyring struct {
	disk vfs.FS
	dir  string
	keys Keys

	mu       sync.Mutex
	sequence uint64 // of the file that was read or written last
	dirty    bool   // it has to be written before a file is
	content  keyringContent
}

type keyringContent struct {
	Plain bool      `json:"plain"` // there may be files in plain
	Keys  []dataKey `json:"keys"`  // the last one is for what is written; there may be files under the others
}

// keyringFile is what the disk has of it.
type keyringFile struct {
	Format   int    `json:"format"`
	Sequence uint64 `json:"sequence"` // grows each time
	Cipher   Cipher `json:"cipher"`
	Salt     []byte `json:"salt"`
	Nonce    []byte `json:"nonce"`
	Sealed   []byte `json:"sealed"` // keyringContent as JSON
}

const (
	keyringName   = "keyring"
	keyringCopy   = "keyring.copy"
	keyringFormat = 1
	keyringSum    = "crc32c %08x\n"
)

// Open returns the file system for a data directory: disk itself, if the directory is not encrypted and is not to be.
// Nothing is written before the first file is.
func Open(disk vfs.FS, dir string, keys Keys) (vfs.FS, error) {
	r := &keyring{disk: disk, dir: dir, keys: keys}
	found, damage, err := r.read()
	if err != nil {
		return nil, err
	}
	switch {
	case len(found) == 0 && damage != nil:
		return nil, damage
	case len(found) == 0:
		started, encrypted, err := r.look()
		if err != nil {
			return nil, err
		}
		if encrypted {
			return nil, fmt.Errorf("%s is encrypted, but its key file is missing: restore %s from a copy of the directory", dir, disk.PathJoin(dir, keyringName))
		}
		if keys.Key == "" || keys.Existing {
			return disk, nil
		}
		r.content = keyringContent{Plain: started, Keys: []dataKey{newDataKey(keys.Cipher)}}
		r.dirty = true
	case keys.Key == "":
		return nil, fmt.Errorf("%s: %w", dir, ErrKeyMissing)
	default:
		if err := r.unlock(found); err != nil {
			return nil, fmt.Errorf("%s: %w", dir, err)
		}
	}
	e := &Encrypted{FS: disk, ring: r}
	e.mu.files = make(map[string]*file)
	return e, nil
}

// read reads both files. damage is set if one is not right.
func (r *keyring) read() (found []*keyringFile, damage, err error) {
	for _, name := range []string{keyringName, keyringCopy} {
		path := r.disk.PathJoin(r.dir, name)
		b, err := readAll(r.disk, path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, nil, fmt.Errorf("read the key file: %w", err)
		}
		k, err := decodeKeyring(b)
		if err != nil {
			damage = fmt.Errorf("%s is damaged (%w): restore it from a copy of the directory; the data cannot be decrypted without it", path, err)
			continue
		}
		if k.Format != keyringFormat {
			return nil, nil, fmt.Errorf("%s has format %d, but this version supports format %d", path, k.Format, keyringFormat)
		}
		found = append(found, k)
	}
	return found, damage, nil
}

func readAll(disk vfs.FS, path string) ([]byte, error) {
	f, err := disk.Open(path)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(f, 1<<20))
	return b, errors.Join(err, f.Close())
}

func decodeKeyring(b []byte) (*keyringFile, error) {
	at := len(b) - len(fmt.Sprintf(keyringSum, 0))
	if at < 0 || string(b[at:]) != fmt.Sprintf(keyringSum, durable.Sum(b[:at])) {
		return nil, errors.New("checksum mismatch")
	}
	k := &keyringFile{}
	return k, json.Unmarshal(b[:at], k)
}

// look reports whether a server has used the directory, and whether its files are encrypted.
func (r *keyring) look() (started, encrypted bool, err error) {
	names, err := r.disk.List(r.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, false, nil
	}
	if err != nil {
		return false, false, fmt.Errorf("inspect the data directory: %w", err)
	}
	for _, name := range names {
		started = started || name != "lock"
		path := r.disk.PathJoin(r.dir, name)
		if info, err := r.disk.Stat(path); err != nil || info.IsDir() || info.Size() == 0 {
			continue
		}
		f, err := r.disk.Open(path)
		if err != nil {
			continue // A read that needs it will fail.
		}
		found, _ := readPrefixes(f)
		encrypted = encrypted || len(found) > 0
		_ = f.Close()
	}
	return started, encrypted, nil
}

// unlock opens the newest of the files that the operator's keys open.
func (r *keyring) unlock(found []*keyringFile) error {
	for _, key := range []string{r.keys.Key, r.keys.Previous} {
		for _, k := range found {
			c, ok := k.open(key)
			if ok && key != "" && (r.content.Keys == nil || k.Sequence > r.sequence) {
				r.sequence, r.content = k.Sequence, *c
				r.dirty = key != r.keys.Key
			}
		}
	}
	if r.content.Keys == nil {
		return ErrKeyWrong
	}
	if r.keys.Existing {
		r.dirty = false
		return nil
	}
	if r.dirty || r.newest().Cipher != r.keys.Cipher {
		r.content.Keys = append(r.content.Keys, newDataKey(r.keys.Cipher))
		r.dirty = true
	}
	for _, k := range found {
		r.dirty = r.dirty || k.Sequence != r.sequence
	}
	for _, k := range found {
		r.sequence = max(r.sequence, k.Sequence)
	}
	r.dirty = r.dirty || len(found) < 2
	return nil
}

// sealing is what the data keys are sealed with, and what is authenticated besides.
func (k *keyringFile) sealing(key string) (a cipher.AEAD, aad []byte) {
	a = k.Cipher.aead(must(hkdf.Key(sha256.New, []byte(key), k.Salt, "cleat keyring", 32)))
	return a, fmt.Append(nil, k.Format, k.Sequence)
}

func (k *keyringFile) open(key string) (*keyringContent, bool) {
	if k.Cipher > AES || len(k.Nonce) != 12 {
		return nil, false
	}
	a, aad := k.sealing(key)
	b, err := a.Open(nil, k.Nonce, k.Sealed, aad)
	c := &keyringContent{}
	return c, err == nil && json.Unmarshal(b, c) == nil && len(c.Keys) > 0
}

// use is called before a file is written: only then are changes of the keyring.
func (r *keyring) use() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.dirty {
		return nil
	}
	if err := r.save(); err != nil {
		return fmt.Errorf("write the key file: %w", err)
	}
	r.dirty = false
	return nil
}

func (r *keyring) save() error {
	r.sequence++
	k := &keyringFile{Format: keyringFormat, Sequence: r.sequence, Cipher: r.keys.Cipher, Salt: random(16), Nonce: random(12)}
	a, aad := k.sealing(r.keys.Key)
	k.Sealed = a.Seal(nil, k.Nonce, must(json.Marshal(r.content)), aad)
	b := must(json.Marshal(k))
	b = append(b, '\n')
	b = fmt.Appendf(b, keyringSum, durable.Sum(b))
	for _, name := range []string{keyringName, keyringCopy} {
		if err := durable.Replace(r.disk, r.disk.PathJoin(r.dir, name), ".new", b); err != nil {
			return err
		}
	}
	return nil
}

func (r *keyring) report(text string) {
	if r.keys.Report != nil {
		r.keys.Report(text)
	}
}

func (r *keyring) newest() *dataKey { return &r.content.Keys[len(r.content.Keys)-1] }

// plain reports whether there may be files in plain. Otherwise one that does not look encrypted is damaged.
func (r *keyring) plain() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.content.Plain
}

// settled reports whether all files are encrypted with the newest key.
func (r *keyring) settled() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.content.Plain && len(r.content.Keys) == 1
}

// file returns the key of a file; nil if it is made from a key that is not in the keyring.
func (r *keyring) file(p prefix) *fileKey {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.content.Keys {
		if k := &r.content.Keys[i]; k.ID == p.keyID() {
			return k.file(p)
		}
	}
	return nil
}

// current reports whether a file is encrypted with the key for what is written now.
func (r *keyring) current(found []prefix) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(found, func(p prefix) bool { return p.keyID() == r.newest().ID })
}

// settle notes that all files are encrypted with the newest key. The others are forgotten.
func (r *keyring) settle() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.content.Plain = false
	r.content.Keys = slices.Clone(r.content.Keys[len(r.content.Keys)-1:])
	r.dirty = true
	if err := r.save(); err != nil {
		return fmt.Errorf("write the key file: %w", err)
	}
	r.dirty = false
	return nil
}
