package node

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/sys/disk"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Keys returns the encryption keys that a configuration sets for the data directory.
func Keys(c *config.Config) disk.Keys {
	e := &c.JetStream.Encryption
	k := disk.Keys{Key: e.Key, Previous: e.PreviousKey}
	if e.AES {
		k.Cipher = disk.AES
	}
	return k
}

const (
	// keyBytesMin is the key length below which an attacker with the disk could guess the key.
	keyBytesMin = 16

	encryptRetry = 10 * time.Minute
)

// dataDir is the server's store_dir. If an encryption key is configured, its file system encrypts the files.
type dataDir struct {
	fs     vfs.FS
	path   string
	cipher disk.Cipher
	log    *slog.Logger
}

// openDataDir opens the store_dir. world is the file system to use, or nil for the real disk. If the encryption key is
// wrong, openDataDir fails without modifying any file.
func openDataDir(c *config.Config, world vfs.FS, f *config.Flags, log *slog.Logger) (*dataDir, error) {
	dir, err := filepath.Abs(c.JetStream.StoreDir)
	if err != nil {
		return nil, fmt.Errorf("store_dir: %w", err)
	}
	keys := Keys(c)
	keys.Report = func(text string) {
		log.Warn("Recovered from damage in the data directory; check the disk", "detail", text)
	}
	below := world
	if below == nil {
		below = disk.Private
	}
	if err := checkForeign(below, dir, f.IgnoreForeign, log); err != nil {
		return nil, err
	}
	if f.ImageVolume != "" {
		markImageStore(below, dir, log)
	}
	fs, err := disk.Open(below, dir, keys)
	if err != nil {
		return nil, err
	}
	if world == nil {
		if err := disk.MakePrivate(dir, cluster.Owns); err != nil {
			log.Warn("Failed to restrict the permissions of the data directory; other users of this host may be able to read it", "dir", dir, "error", err)
		}
	}
	if keys.Key != "" && len(keys.Key) < keyBytesMin {
		log.Warn("Encryption key is short enough to be guessed; generate one with `openssl rand -hex 32`",
			"length", len(keys.Key))
	}
	return &dataDir{fs: fs, path: dir, cipher: keys.Cipher, log: log}, nil
}

// InspectDataDir is cluster.InspectDir for the store_dir of a configuration. A server may be running on it.
func InspectDataDir(c *config.Config) (state cluster.DirState, clusterID uint64, err error) {
	dir, err := filepath.Abs(c.JetStream.StoreDir)
	if err != nil {
		return cluster.DirUnknown, 0, err
	}
	keys := Keys(c)
	keys.Existing = true
	fs, err := disk.Open(disk.Overlay(disk.Private), dir, keys)
	if err != nil {
		return cluster.DirUnknown, 0, err
	}
	return cluster.InspectDir(fs, dir)
}

// encryptRemaining encrypts, in the background, the files that are in plaintext or use an earlier key.
func (d *dataDir) encryptRemaining() (stop func() error) {
	idle := func() error { return nil }
	e, ok := d.fs.(*disk.Encrypted)
	if !ok {
		return idle
	}
	d.log.Info("  Encryption:      " + d.cipher.String())
	if e.Settled() {
		return idle
	}
	d.log.Info("Encrypting files that are in plaintext or use a previous key")
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			err := e.Rest(ctx, d.path, cluster.Owns)
			if err == nil {
				d.log.Info("All files are encrypted with the current key")
				return
			}
			if ctx.Err() == nil {
				d.log.Warn("Failed to encrypt all files with the current key; retrying", "retry_in", encryptRetry, "error", err)
			}
			loop.Sleep(ctx, encryptRetry)
		}
	}()
	return func() error { cancel(); <-done; return nil }
}
