package peer

import (
	"bufio"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/sys/rawio"
)

// loopback gives both ends of a TCP connection with small buffers, whose socket is full often.
func loopback(t *testing.T) (near, far net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if near, err = net.Dial("tcp", ln.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if far, err = ln.Accept(); err != nil {
		t.Fatal(err)
	}
	near.(*net.TCPConn).SetWriteBuffer(32 << 10)
	far.(*net.TCPConn).SetReadBuffer(32 << 10)
	t.Cleanup(func() { near.Close(); far.Close() })
	return near, far
}

// Frames of one sender arrive in order and none twice, whichever goroutine writes them: many senders flush and
// signal while the socket is full again and again.
func TestOutboxKeepsOrderWhoeverWrites(t *testing.T) {
	near, far := loopback(t)
	conn := rawio.Wrap(near)
	if conn == nil {
		t.Fatal("a TCP connection is not taken for a plain socket")
	}
	testOutboxOrder(t, conn, far)
}

func TestOutboxKeepsOrderOverTLS(t *testing.T) {
	conn, far := secureLoopback(t)
	testOutboxOrder(t, conn, far)
}

// TLS accepts a whole frame although the socket takes only a part. The rest must not wait for another frame.
func TestOutboxDrainsEncryptedBacklog(t *testing.T) {
	conn, far := secureLoopback(t)
	o := newOutbox(1 << 20)
	o.begin(conn, nil)
	frames := 0
	for ; o.rest == nil; frames++ {
		if frames == 10_000 {
			t.Fatal("the socket is never full")
		}
		o.append(Urgent, KindFirst, func(b []byte) []byte { return append(b, make([]byte, 5000)...) })
		o.flush()
	}
	<-o.wake
	go o.write(conn)
	far.SetReadDeadline(time.Now().Add(30 * time.Second))
	for r := bufio.NewReader(far); frames > 0; frames-- {
		if _, _, err := readFrame(r, frameBytesMax); err != nil {
			t.Fatalf("%d frames are missing: %v", frames, err)
		}
	}
}

func secureLoopback(t *testing.T) (near, far net.Conn) {
	public, key, _ := ed25519.GenerateKey(nil)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, public, key)
	if err != nil {
		t.Fatal(err)
	}
	near, far = loopback(t)
	server := tls.Server(far, &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}})
	go server.Handshake()
	near = dialTLS(rawio.Wrap(near), &tls.Config{InsecureSkipVerify: true})
	if _, err := near.Write(nil); err != nil {
		t.Fatal(err)
	}
	return near, server
}

func testOutboxOrder(t *testing.T, conn, far net.Conn) {
	o := newOutbox(1 << 20)
	if !o.begin(conn, nil) {
		t.Fatal("begin")
	}
	stop := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-o.wake:
			}
			if err := o.write(conn); err != nil {
				t.Error(err)
				return
			}
		}
	})
	const senders, each = 4, 3000
	var sending sync.WaitGroup
	for s := range senders {
		sending.Go(func() {
			for n := range uint64(each) {
				err := ErrFull
				for err == ErrFull {
					if err = o.append(Urgent, KindFirst, func(b []byte) []byte {
						b = append(b, byte(s))
						b = binary.LittleEndian.AppendUint64(b, n)
						return append(b, make([]byte, 300)...)
					}); err == ErrFull {
						time.Sleep(100 * time.Microsecond)
					}
				}
				if n%3 == 0 {
					o.signal()
				} else {
					o.flush()
				}
			}
			o.flush()
		})
	}
	far.SetReadDeadline(time.Now().Add(30 * time.Second))
	r := bufio.NewReader(far)
	var next [senders]uint64
	for i := range senders * each {
		if i%1000 == 0 {
			time.Sleep(5 * time.Millisecond) // The socket fills.
		}
		_, p, err := readFrame(r, frameBytesMax)
		if err != nil {
			t.Fatalf("frame %d: %v", i, err)
		}
		s, n := p[0], binary.LittleEndian.Uint64(p[1:])
		if n != next[s] {
			t.Fatalf("sender %d: frame %d instead of %d", s, n, next[s])
		}
		next[s]++
	}
	sending.Wait() // The last frame can arrive before its flush has returned.
	close(stop)
	o.signal()
	writer.Wait()
	if o.writing || len(o.buf) > 0 || len(o.rest) > 0 {
		t.Errorf("writing %v, %d and %d bytes left", o.writing, len(o.buf), len(o.rest))
	}
}

// A flush that was under way when its connection ended must not touch what belongs to the next one.
func TestOutboxForgetsWithItsConnection(t *testing.T) {
	near, _ := loopback(t)
	conn := rawio.Wrap(near)
	o := newOutbox(64 << 20)
	o.begin(conn, nil)
	frame := func(b []byte) []byte { return append(b, make([]byte, 1<<20)...) }
	for range 8 { // More than both sockets hold: the flush leaves a rest.
		o.append(Urgent, KindFirst, frame)
	}
	o.flush()
	if len(o.rest) == 0 {
		t.Fatal("8 MiB fit into a small socket: the test shows nothing")
	}
	o.end()
	near, far := loopback(t)
	conn = rawio.Wrap(near)
	if !o.begin(conn, nil) {
		t.Fatal("a second connection is not taken")
	}
	o.append(Urgent, KindFirst, func(b []byte) []byte { return append(b, 7) })
	o.flush()
	far.SetReadDeadline(time.Now().Add(10 * time.Second))
	if _, p, err := readFrame(bufio.NewReader(far), frameBytesMax); err != nil || len(p) != 1 || p[0] != 7 {
		t.Fatalf("%v %v: the first frame of a connection is not the first that was sent on it", p, err)
	}
}
