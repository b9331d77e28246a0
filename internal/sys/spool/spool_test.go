package spool

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const (
	mib   = 1 << 20
	share = 8 * mib
)

func random(seed, size int) []byte {
	b := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(b)
	return b
}

func plenty() int64 { return 1 << 40 }

func TestBuffersKeepTheirBytes(t *testing.T) {
	var d Disk
	dir := t.TempDir()
	d.UseDir(dir, plenty)
	r := rand.New(rand.NewPCG(1, 2))
	buffers, want := make([]*Buffer, 5), make([][]byte, 5)
	finish := func(i int) {
		if err := buffers[i].Use(func(got []byte) {
			if !bytes.Equal(got, want[i]) {
				t.Fatalf("a buffer of %d bytes returned %d others", len(want[i]), len(got))
			}
		}); err != nil {
			t.Fatal(err)
		}
		buffers[i].Close()
		buffers[i], want[i] = nil, nil
	}
	for step := range 200 {
		i := r.IntN(len(buffers))
		if r.IntN(5) == 0 {
			finish(i)
			continue
		}
		if buffers[i] == nil {
			buffers[i] = d.NewBuffer()
		}
		p := random(step, r.IntN(2)*blockBytes+r.IntN(3)*r.IntN(50_000))
		if _, err := buffers[i].Write(p); err != nil {
			t.Fatal(err)
		}
		want[i] = append(want[i], p...)
	}
	for i := range buffers {
		finish(i)
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 || d.file != nil {
		t.Errorf("the file is left: %v", left)
	}
}

func TestBufferIsEncryptedAndChecked(t *testing.T) {
	var d Disk
	d.UseDir(t.TempDir(), plenty)
	b, secret := d.NewBuffer(), []byte("a password that will be purged")
	defer b.Close()
	b.Write(secret)
	stored := make([]byte, len(secret))
	if _, err := d.file.ReadAt(stored, 0); err != nil || bytes.Equal(stored, secret) {
		t.Errorf("the file has %q: %v", stored, err)
	}
	d.file.WriteAt([]byte{stored[3] ^ 1}, 3)
	if err := b.Use(func([]byte) { t.Error("a corrupt copy was used") }); !OfDisk(err) {
		t.Errorf("a corrupt copy: %v", err)
	}
}

func TestDiskLeavesSpaceForWrites(t *testing.T) {
	var d Disk
	b := d.NewBuffer()
	defer b.Close()
	if err := b.Grow(1); !errors.Is(err, ErrNoSpace) {
		t.Errorf("without a directory: %v", err)
	}
	d.UseDir(t.TempDir(), func() int64 { return diskMargin + 4*mib })
	if fits, excess := b.Grow(2*mib), b.Grow(2*mib+1); fits != nil || !errors.Is(excess, ErrNoSpace) {
		t.Errorf("half of the spare space: %v; more: %v", fits, excess)
	}
}

// fleet sends uploads of 1 MiB, and records what the server has in memory.
type fleet struct {
	*testing.T
	*Uploads
	running sync.WaitGroup
}

// send starts an upload whose second half waits for resume, and which is processed for a time. The result is closed, or
// has an error.
func (f *fleet) send(owner string, seed int, resume <-chan struct{}, processing time.Duration) <-chan error {
	value, result := random(seed, mib), make(chan error, 1)
	r, w := io.Pipe()
	aborted := make(chan struct{})
	f.running.Go(func() {
		w.Write(value[100 : mib/2])
		select {
		case <-resume:
			w.Write(value[mib/2:])
		case <-aborted:
		}
	})
	f.running.Go(func() {
		defer close(result)
		defer r.Close()
		p, err := f.Receive(&Upload{Owner: owner, Head: value[:100], From: r, Size: mib, Abort: func() { r.Close(); close(aborted) }})
		if err != nil {
			result <- err
			return
		}
		if held := f.held(); held > share || !bytes.Equal(p.Bytes, value) {
			f.Errorf("upload %d is wrong, or %d bytes are in memory", seed, held)
		}
		time.Sleep(processing)
		p.Release()
	})
	return result
}

func (f *fleet) held() (bytes int64) {
	for _, g := range []*gate{f.arriving, f.complete} {
		g.mu.Lock()
		bytes += g.total
		g.mu.Unlock()
	}
	return bytes
}

// inFleet passes fn a closed channel for the uploads that do not pause.
func inFleet(t *testing.T, free func() int64, fn func(f *fleet, now chan struct{})) {
	synctest.Test(t, func(t *testing.T) {
		f, now := &fleet{T: t, Uploads: NewUploads(share)}, make(chan struct{})
		close(now)
		f.Disk.UseDir(t.TempDir(), free)
		fn(f, now)
		f.running.Wait()
		if f.held() != 0 || f.Disk.file != nil {
			t.Errorf("%d bytes or the file are left", f.held())
		}
	})
}

func TestHalfSentUploadsFinishInAnyOrder(t *testing.T) {
	inFleet(t, plenty, func(f *fleet, now chan struct{}) {
		var resumes []chan struct{}
		var results []<-chan error
		for i := range 30 {
			resumes = append(resumes, make(chan struct{}))
			results = append(results, f.send("b", i, resumes[i], 0))
			synctest.Wait()
		}
		time.Sleep(time.Minute)
		began := time.Now()
		if err := <-f.send("b", 99, now, 0); err != nil || time.Since(began) > 0 {
			f.Errorf("a fast upload took %s: %v", time.Since(began), err)
		}
		for i := len(results) - 1; i >= 0; i-- {
			close(resumes[i])
			if err := <-results[i]; err != nil {
				f.Errorf("upload %d: %v", i, err)
			}
		}
	})
}

func TestFastUploadsWaitInsteadOfUsingTheDisk(t *testing.T) {
	inFleet(t, func() int64 { t.Error("the disk was used"); return 0 }, func(f *fleet, now chan struct{}) {
		for i := range 30 {
			f.send("busy", i, now, time.Second)
		}
		time.Sleep(1500 * time.Millisecond)
		began := time.Now()
		if err := <-f.send("other", 99, now, 0); err != nil || time.Since(began) > 0 {
			f.Errorf("another bucket's upload took %s: %v", time.Since(began), err)
		}
	})
}

func TestWithoutDiskSpace(t *testing.T) {
	inFleet(t, func() int64 { return diskMargin }, func(f *fleet, now chan struct{}) {
		later := make(chan struct{})
		var results []<-chan error
		for i := range 30 {
			results = append(results, f.send("b", i, later, 0))
		}
		time.Sleep(stalledAfter / 2)
		close(later)
		for i, result := range results {
			if err := <-result; err != nil {
				f.Errorf("upload %d: %v", i, err)
			}
		}

		stalled := f.send("b", 50, nil, 0)
		f.send("b", 51, nil, 0)
		f.send("b", 52, nil, 0)
		time.Sleep(time.Hour) // They harm nobody yet.
		if err := <-f.send("b", 99, now, 0); err != nil || <-stalled == nil {
			f.Errorf("an upload behind stalled ones: %v", err)
		}
	})
}

func TestUploadLargerThanTheShare(t *testing.T) {
	s, value := NewUploads(mib), random(1, 4*mib)
	p, err := s.Receive(&Upload{From: bytes.NewReader(value), Size: len(value) + 1, Copies: 4})
	if err != nil || !bytes.Equal(p.Bytes, value) {
		t.Fatalf("%d bytes: %v", len(p.Bytes), err)
	}
	canceled := make(chan struct{})
	close(canceled)
	if _, err := s.Receive(&Upload{From: bytes.NewReader(value), Size: len(value), Copies: 4, Cancel: canceled}); !errors.Is(err, ErrCanceled) {
		t.Errorf("a second one: %v", err)
	}
	p.Release()
	if s.arriving.total != 0 || s.complete.total != 0 || len(s.complete.waiting) != 0 {
		t.Errorf("%d and %d bytes are left", s.arriving.total, s.complete.total)
	}
}

func TestFirstUploadOfAnOwnerWaitsForAFullShare(t *testing.T) {
	const limit = 1 << 20
	g := newGate(limit)
	first := g.request("a", limit, nil)
	second := g.request("b", limit/4, nil)
	if g.total != limit {
		t.Fatalf("%d bytes are granted, want %d", g.total, limit)
	}
	first.release()
	select {
	case <-second.granted:
	default:
		t.Error("the upload still waits after the share is free")
	}
}
