//go:build linux

package main

import (
	"io"
	"net"
	"sync"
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

// acrossZones adds to a step the median round trip through a proxy like those between the servers. Timers and busy CPUs make
// it longer than the workload's rtt.
func acrossZones(s step) step {
	return step{s.name, func(t *trial) (metrics, error) {
		conn, stop, err := delayedEcho(t.cluster.workload.rtt)
		if err != nil {
			return nil, err
		}
		defer stop()
		var trips histogram
		var prober sync.WaitGroup
		prober.Go(func() {
			for b := []byte{0}; ; time.Sleep(5 * time.Millisecond) {
				start := nanos()
				_, _ = conn.Write(b) // The read fails too.
				if _, err := conn.Read(b); err != nil {
					return
				}
				trips.add(nanos() - start)
			}
		})
		m, err := s.measure(t)
		conn.Close()
		prober.Wait()
		if err == nil && trips.n > 0 {
			m[roundTrip] = milliseconds(time.Duration(trips.quantile(0.5)))
		}
		return m, err
	}}
}

// delayedEcho returns a connection through a delayProxy to a server that echoes its input.
func delayedEcho(rtt time.Duration) (_ net.Conn, stop func(), err error) {
	echo, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	go func() {
		if c, err := echo.Accept(); err == nil {
			_, _ = io.Copy(c, struct{ io.Reader }{c}) // The wrapper prevents a splice.
			c.Close()
		}
	}()
	proxy, err := delayProxy("127.0.0.1:0", echo.Addr().String(), rtt/2)
	if err != nil {
		echo.Close()
		return nil, nil, err
	}
	stop = func() { proxy.Close(); echo.Close() }
	conn, err := net.Dial("tcp", proxy.Addr().String())
	if err != nil {
		stop()
	}
	return conn, stop, err
}
