package operator

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Files of an account. The first two are those of nats-server, so that either server can take over a directory.
const (
	jwtExt      = ".jwt"
	oldExt      = ".jwt.deleted" // the JWT of an account that was deleted, for those who want it back
	deletionExt = ".deletion"    // the signed request that deleted it
	newExt      = ".new"         // a file that is being written
)

// directory is a folder of account JWTs: one file each, or in folders by the last two letters of the key.
type directory struct{ path string }

// file is what a directory says of an account: its JWT, or the request that deleted it.
type file struct {
	token   string
	deleted bool
	at      time.Time // when it was accepted by the first server that did
}

func openDirectory(path string) (*directory, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, fmt.Errorf("operator: resolver directory: %w", err)
	}
	return &directory{path}, nil
}

// each calls fn with every account that has a file, in no order. A JWT that came back after a deletion counts.
func (d *directory) each(fn func(account string)) error {
	seen := make(map[string]bool)
	err := filepath.WalkDir(d.path, func(path string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) && path != d.path {
			return nil // It went while we looked.
		} else if err != nil {
			return err
		}
		name := e.Name()
		if strings.HasSuffix(name, newExt) {
			return os.Remove(path) // A crash left it.
		}
		account, ok := strings.CutSuffix(name, jwtExt)
		if !ok {
			account, ok = strings.CutSuffix(name, deletionExt)
		}
		if ok && !e.IsDir() && !seen[account] {
			seen[account] = true
			fn(account)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("operator: list the resolver's accounts: %w", err)
	}
	return nil
}

func (d *directory) name(account, ext string) string { return filepath.Join(d.path, account+ext) }

// jwtPath is where the account's JWT is, or would be.
func (d *directory) jwtPath(account string) string {
	folder := filepath.Join(d.path, account[len(account)-2:], account+jwtExt)
	if _, err := os.Stat(folder); err == nil {
		return folder
	}
	return d.name(account, jwtExt)
}

// stamp tells when the account's JWT was written, zero if there is none: a cheap way to see a change.
func (d *directory) stamp(account string) time.Time {
	i, err := os.Stat(d.jwtPath(account))
	if err != nil {
		return time.Time{}
	}
	return i.ModTime()
}

// read returns what is known of an account, nil if nothing is.
func (d *directory) read(account string) (*file, error) {
	for _, f := range []struct {
		path    string
		deleted bool
	}{{d.jwtPath(account), false}, {d.name(account, deletionExt), true}} {
		i, err := os.Stat(f.path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, fmt.Errorf("operator: %w", err)
		}
		if i.Size() > tokenMax {
			return nil, fmt.Errorf("operator: %s is too large for a JWT (%d bytes)", f.path, i.Size())
		}
		b, err := os.ReadFile(f.path)
		if err != nil {
			return nil, fmt.Errorf("operator: %w", err)
		}
		return &file{token: strings.TrimSpace(string(b)), deleted: f.deleted, at: i.ModTime()}, nil
	}
	return nil, nil
}

// write keeps f on disk before it returns. With erase, a deletion leaves no copy of the JWT behind.
func (d *directory) write(account string, f *file, erase bool) error {
	if !f.deleted {
		if err := d.put(d.jwtPath(account), f); err != nil {
			return err
		}
		return remove(d.name(account, deletionExt), d.name(account, oldExt))
	}
	if err := d.put(d.name(account, deletionExt), f); err != nil {
		return err
	}
	path := d.jwtPath(account)
	if erase {
		if err := remove(path); err != nil {
			return err
		}
	} else if err := os.Rename(path, d.name(account, oldExt)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("operator: %w", err)
	}
	return syncDir(filepath.Dir(path))
}

// forget removes an account's JWT that may be had again from elsewhere.
func (d *directory) forget(account string) error { return remove(d.jwtPath(account)) }

// put writes a file as a whole or not at all.
func (d *directory) put(path string, f *file) error {
	tmp, err := os.OpenFile(path+newExt, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("operator: %w", err)
	}
	_, err = tmp.WriteString(f.token)
	if err == nil {
		err = tmp.Sync()
	}
	err = errors.Join(err, tmp.Close())
	if err == nil {
		err = os.Chtimes(tmp.Name(), f.at, f.at)
	}
	if err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		return fmt.Errorf("operator: write %s: %w", path, errors.Join(err, remove(tmp.Name())))
	}
	return syncDir(filepath.Dir(path))
}

func remove(paths ...string) error {
	for _, p := range paths {
		if err := os.Remove(p); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("operator: %w", err)
		}
	}
	return nil
}

func syncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("operator: %w", err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("operator: sync %s: %w", path, err)
	}
	return nil
}
