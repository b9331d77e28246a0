package storagetest

import (
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/sys/disk"
)

// Encrypted is the same kind of engine in an encrypted data directory. Damage may go unnoticed there, as long as every
// answer is right: some bytes are there twice.
func Encrypted(k Kind) Kind {
	open, damage := k.Open, k.Damage
	k.Open = func(fs vfs.FS, dir string) (storage.Store, error) {
		fs, err := disk.Open(fs, fs.PathDir(dir), disk.Keys{Key: "a key of tests"})
		if err != nil {
			return nil, err
		}
		return open(fs, dir)
	}
	k.Damage = func(path string) Damage {
		d := Damage{Every: 10}
		if damage != nil {
			d = damage(path)
		}
		d.Every *= 2
		d.Unnoticed = true
		return d
	}
	return k
}
