//go:build linux

package main

import (
	"net"
	"time"
)

// delayProxy forwards connections from one address to another, and delays each direction.
func delayProxy(from, to string, delay time.Duration) (net.Listener, error) {
	l, err := net.Listen("tcp", from)
	if err != nil {
		return nil, err
	}
	go func() {
		for {
			a, err := l.Accept()
			if err != nil {
				return
			}
			b, err := net.DialTimeout("tcp", to, time.Second)
			if err != nil {
				a.Close()
				continue
			}
			go delayCopy(a, b, delay)
			go delayCopy(b, a, delay)
		}
	}()
	return l, nil
}

// delayCopy delays bytes without limiting their rate: it keeps reading while earlier chunks wait.
func delayCopy(dst, src net.Conn, delay time.Duration) {
	type chunk struct {
		due  time.Time
		data []byte
	}
	queue := make(chan chunk, 4096)
	go func() {
		defer close(queue)
		buf := make([]byte, 256<<10)
		for {
			n, err := src.Read(buf)
			if err != nil {
				return
			}
			queue <- chunk{time.Now().Add(delay), append([]byte(nil), buf[:n]...)}
		}
	}()
	for c := range queue {
		time.Sleep(time.Until(c.due))
		if _, err := dst.Write(c.data); err != nil {
			src.Close() // Ends the reader, and with it this loop.
		}
	}
	dst.Close()
}
