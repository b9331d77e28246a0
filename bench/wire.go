//go:build linux

package main

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// wireConn is a minimal NATS client that never blocks. The official client would take more CPU than the servers, with
// which it shares the machine.
type wireConn struct {
	socket *socket
	stream io.ReadWriter // the socket, or TLS over it
	inbox  []byte        // a reply subject without its last token, which numbers the request
	in     []byte        // received, and not parsed yet
	out    []byte        // not passed to stream yet
}

var inboxes atomic.Int64

// dialWire logs in and subscribes to the connection's inbox.
func dialWire(addr string, secure *tls.Config) (*wireConn, error) {
	conn, err := net.DialTimeout("tcp", addr, 5*time.Second)
	if err != nil {
		return nil, err
	}
	defer conn.Close() // The socket continues on a duplicate that Go's poller does not watch.
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	s := &socket{Conn: conn}
	c := &wireConn{socket: s, stream: s, inbox: fmt.Appendf(nil, "_INBOX.bench.%d.", inboxes.Add(1)), in: make([]byte, 0, 64<<10)}
	if _, err := bufio.NewReader(s).ReadString('\n'); err != nil { // INFO
		return nil, err
	}
	if secure != nil {
		c.stream = tls.Client(s, secure)
	}
	fmt.Fprintf(c.stream, `CONNECT {"verbose":false,"protocol":1,"headers":true,"no_responders":true,"user":%q,"pass":%q}`+
		"\r\nSUB %s* 1\r\nPING\r\n", appUser, password, c.inbox)
	for !bytes.Contains(c.in, []byte("PONG\r\n")) {
		if err := c.fill(); err != nil {
			return nil, fmt.Errorf("log in: %w: %s", err, c.in)
		}
	}
	if s.file, err = conn.(*net.TCPConn).File(); err != nil {
		return nil, err
	}
	s.fd = int(s.file.Fd())
	return c, syscall.SetNonblock(s.fd, true)
}

func (c *wireConn) fill() error {
	if len(c.in) == cap(c.in) {
		c.in = append(c.in, 0)[:len(c.in)]
	}
	n, err := c.stream.Read(c.in[len(c.in):cap(c.in)])
	c.in = c.in[:len(c.in)+n]
	return err
}

// receive reads the available input, and passes each message to reply.
func (c *wireConn) receive(reply func(request int, header, body []byte)) error {
	c.socket.readable = true
	for {
		if err := c.fill(); errors.Is(err, syscall.EAGAIN) {
			return c.parse(reply)
		} else if err != nil {
			return err
		}
	}
}

// parse consumes the complete frames in c.in.
func (c *wireConn) parse(reply func(request int, header, body []byte)) error {
	rest := c.in
	for {
		line, after, ok := bytes.Cut(rest, []byte("\r\n"))
		if !ok {
			break
		}
		if line[0] == 'M' || line[0] == 'H' { // MSG subject sid size, or HMSG subject sid headers size
			line, size := cutNumber(line, ' ')
			headers := 0
			if line[0] == 'H' {
				line, headers = cutNumber(line, ' ')
			}
			if len(after) < size+2 {
				break
			}
			line, _ = cutNumber(line, ' ')
			_, request := cutNumber(line, '.')
			reply(request, after[:headers], after[headers:size])
			after = after[size+2:]
		} else if line[0] == '-' {
			return errors.New(string(line))
		} else if string(line) == "PING" {
			c.out = append(c.out, "PONG\r\n"...)
		}
		rest = after
	}
	c.in = c.in[:copy(c.in, rest)]
	return nil
}

// cutNumber splits off the decimal number after the last separator.
func cutNumber(b []byte, separator byte) (before []byte, n int) {
	at := bytes.LastIndexByte(b, separator)
	for _, digit := range b[at+1:] {
		n = n*10 + int(digit-'0')
	}
	return b[:at], n
}

// publish queues a request to the subject prefix + "$KV.BUCKET.KEY". With buckets, the key selects one of that many.
func (c *wireConn) publish(prefix string, key, buckets, request int, body []byte) {
	b := append(append(append(c.out, "PUB "...), prefix...), "$KV."+bucket...)
	if buckets > 0 {
		b = strconv.AppendInt(b, int64(key%buckets), 10)
	}
	b = append(append(appendKey(append(b, '.'), key), ' '), c.inbox...)
	b = append(strconv.AppendInt(b, int64(request), 10), ' ')
	b = append(strconv.AppendInt(b, int64(len(body)), 10), "\r\n"...)
	c.out = append(append(b, body...), "\r\n"...)
}

// flush sends as much as the socket takes, and reports whether more remains.
func (c *wireConn) flush() (blocked bool, err error) {
	if len(c.out) > 0 {
		_, err = c.stream.Write(c.out)
		c.out = c.out[:0]
	}
	if err == nil {
		err = c.socket.flush()
	}
	return len(c.socket.unsent) > 0, err
}

// socket is an ordinary connection during the login, and makes nonblocking system calls once it has a file. crypto/tls
// works over it, because it can resume a read after EAGAIN, and because writes are buffered and always succeed.
type socket struct {
	net.Conn
	file     *os.File
	fd       int
	readable bool // allows one read per epoll event, which saves the read that would return EAGAIN
	unsent   []byte
}

func (s *socket) Read(p []byte) (int, error) {
	if s.file == nil {
		return s.Conn.Read(p)
	}
	if !s.readable {
		return 0, syscall.EAGAIN
	}
	s.readable = false
	n, err := s.call(syscall.SYS_READ, p)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

func (s *socket) Write(p []byte) (int, error) {
	if s.file == nil {
		return s.Conn.Write(p)
	}
	s.unsent = append(s.unsent, p...)
	return len(p), nil
}

func (s *socket) flush() error {
	if len(s.unsent) == 0 {
		return nil
	}
	n, err := s.call(syscall.SYS_WRITE, s.unsent)
	if errors.Is(err, syscall.EAGAIN) {
		return nil
	}
	s.unsent = s.unsent[:copy(s.unsent, s.unsent[n:])]
	return err
}

// call bypasses Go's scheduler, which is safe because the call cannot block.
func (s *socket) call(trap uintptr, p []byte) (int, error) {
	n, _, errno := syscall.RawSyscall(trap, uintptr(s.fd), uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
