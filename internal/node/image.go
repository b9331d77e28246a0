package node

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// imageMark is a file in each data directory that was created under the image's defaults. Up to version 0.7, a
// container with arguments and no users listened on loopback, and the mark's absence keeps such a store there.
const imageMark = "created-by-image"

// ChooseDefaults settles the defaults that depend on existing data, and returns the configuration that results. c is
// what config.Load returned for f. The choice is kept in f.Defaults, so that a reload makes the same one.
//
// See docs/dev/adr/0087-image-defaults.md.
func ChooseDefaults(f *config.Flags, c *config.Config) (*config.Config, error) {
	dir, warning := c.JetStream.StoreDir, ""
	if dir == config.DefaultStoreDir && f.ImageVolume != "" {
		dir, warning = imageStoreDir(f.ImageVolume, f.Bare)
		f.Defaults.StoreDir = dir
	}
	isNew := !c.JetStream.Enabled || !hasOwnData(vfs.Default, dir)
	if isNew && c.JetStream.StoreDir == config.DefaultStoreDir && exists(host.IdentityFile) {
		return nil, fmt.Errorf("the working directory is a data directory, but the server would start an empty store in %s: "+
			"use \"--store_dir .\" for the existing data, or name another directory", dir)
	}
	if f.ImageVolume == "" {
		return c, nil
	}
	if c.LoopbackOnly && (isNew || f.Defaults.StoreDir == f.ImageVolume || exists(filepath.Join(dir, imageMark))) {
		f.Defaults.Host = "0.0.0.0"
	}
	c, err := config.Load(f)
	if err == nil && warning != "" {
		c.Warnings = append(c.Warnings, warning)
	}
	return c, err
}

// imageStoreDir chooses between the two directories that version 0.7 used in a container: the volume if the server had
// no arguments, and otherwise the built-in default in the working directory.
func imageStoreDir(volume string, bare bool) (dir, warning string) {
	nested, err := filepath.Abs(config.DefaultStoreDir)
	if err != nil {
		nested = config.DefaultStoreDir
	}
	inVolume, inNested := hasOwnData(vfs.Default, volume), hasOwnData(vfs.Default, nested)
	switch {
	case inVolume && inNested:
		dir, other := nested, volume
		if bare {
			dir, other = volume, nested
		}
		return dir, fmt.Sprintf("Found two data directories; using %s and ignoring %s. Choose one with --store_dir", dir, other)
	case inNested:
		return nested, ""
	case !inVolume && !bare && exists(nested): // It may be a mount point, in which case only it outlives the container.
		return nested, ""
	}
	return volume, ""
}

// ExplainVolume adds the remedy to an error that denies a container's user its data directory. The image's volume belongs
// to one user, and a bind mount keeps the owner that it has on the host.
func ExplainVolume(f *config.Flags, c *config.Config, err error) error {
	denied, ok := errors.AsType[*fs.PathError](err)
	if f.ImageVolume == "" || !ok || !errors.Is(denied, fs.ErrPermission) {
		return err
	}
	dir, absErr := filepath.Abs(c.JetStream.StoreDir)
	if absErr != nil || !strings.HasPrefix(denied.Path+"/", dir+"/") && !strings.HasPrefix(dir, denied.Path+"/") {
		return err
	}
	owner := fmt.Sprintf("%d:%d", os.Getuid(), os.Getgid())
	return fmt.Errorf("%w; the container runs as user %s, who must own %s: on the host, run \"chown -R %s DIRECTORY\" for the directory "+
		"that is mounted there, or start the container with --user and the id of its owner", err, owner, dir, owner)
}

func exists(path string) bool {
	_, err := vfs.Default.Stat(path)
	return err == nil
}

// markImageStore writes imageMark if the directory has no data yet.
func markImageStore(fsys vfs.FS, dir string, log *slog.Logger) {
	if hasOwnData(fsys, dir) || durable.MakeDir(fsys, dir) != nil { // Opening the directory reports the second.
		return
	}
	const text = "In a container, the server of this directory listens on all interfaces by default.\n"
	if err := durable.Replace(fsys, fsys.PathJoin(dir, imageMark), ".new", []byte(text)); err != nil {
		log.Warn("Failed to write to the data directory", "dir", dir, "error", err)
	}
}
