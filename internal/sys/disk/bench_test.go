//go:build unix

package disk

import (
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// BenchmarkFile measures what a batch of the log and reads of two sizes cost on plain and on encrypted files, without syncs. On
// a busy machine go by the processor's time, cpu-ns/op.
func BenchmarkFile(b *testing.B) {
	for _, bytes := range []int{1 << 10, 16 << 10} {
		bench(b, fmt.Sprintf("write%d", bytes), bytes, false, vfs.File.WriteAt)
	}
	for _, bytes := range []int{200, 32 << 10} {
		bench(b, fmt.Sprintf("read%d", bytes), bytes, true, vfs.File.ReadAt)
	}
}

func bench(b *testing.B, name string, bytes int, reads bool, do func(f vfs.File, p []byte, at int64) (int, error)) {
	for _, k := range []Keys{{}, {Key: "k", Cipher: AES}, {Key: "k"}} {
		files := "plain"
		if k.Key != "" {
			files = k.Cipher.String()
		}
		b.Run(name+"/"+files, func(b *testing.B) {
			dir := b.TempDir()
			fs, err := Open(Private, dir, k)
			if err != nil {
				b.Fatal(err)
			}
			f, err := fs.OpenReadWrite(filepath.Join(dir, "1.wal"), vfs.WriteCategoryUnspecified)
			if err != nil {
				b.Fatal(err)
			}
			defer f.Close()
			p, fill := make([]byte, bytes), make([]byte, 64<<10)
			some := p // The log writes each place once, over zeros.
			if reads {
				some = fill
			}
			for i := range some {
				some[i] = byte(i*i) | 1
			}
			for at := int64(0); at < int64(b.N*max(bytes, blockBytes)); at += int64(len(fill)) {
				if _, err := f.WriteAt(fill, at); err != nil {
					b.Fatal(err)
				}
			}
			if err := f.Sync(); err != nil {
				b.Fatal(err)
			}
			b.ResetTimer()
			before := cpu(b)
			for i := range b.N {
				if _, err := do(f, p, int64(i)*int64(max(bytes, blockBytes))); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(cpu(b)-before)/float64(b.N), "cpu-ns/op")
		})
	}
}

// cpu is the processor's time of this process.
func cpu(b *testing.B) int64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return u.Utime.Nano() + u.Stime.Nano()
}
