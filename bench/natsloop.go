//go:build linux

package main

import (
	"bytes"
	"errors"
	"syscall"
	"time"
)

// natsLoop runs a closed loop over all its connections on one goroutine, with epoll.
type natsLoop struct {
	spec    loopSpec
	ctl     *control
	clients []*loopClient
	result  loopResult

	epoll    int
	inFlight int
	loaded   int // the next key of opLoad
}

type loopClient struct {
	*wireConn
	random   random
	requests []request
	blocked  bool // epoll also reports when the socket is writable
}

type request struct {
	start int64
	key   int
}

// silenceMax ends a loop whose remaining requests get no reply.
const silenceMax = 10 * time.Second

func (l *natsLoop) close() {
	for _, c := range l.clients {
		c.socket.file.Close()
	}
}

func (l *natsLoop) run() (err error) {
	if l.epoll, err = syscall.EpollCreate1(syscall.EPOLL_CLOEXEC); err != nil {
		return err
	}
	defer func() { _ = syscall.Close(l.epoll) }()
	for i, c := range l.clients {
		for slot := range c.requests {
			l.next(c, slot)
		}
		if err := errors.Join(l.register(syscall.EPOLL_CTL_ADD, i), l.flush(i)); err != nil {
			return err
		}
	}
	events := make([]syscall.EpollEvent, 128)
	for l.inFlight > 0 {
		n, err := syscall.EpollWait(l.epoll, events, int(silenceMax.Milliseconds()))
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if n <= 0 {
			return errors.Join(errors.New("requests got no reply"), err)
		}
		for _, event := range events[:n] {
			c := l.clients[event.Fd]
			if event.Events != syscall.EPOLLOUT {
				err = c.receive(func(slot int, header, body []byte) { l.reply(c, slot, header, body) })
			}
			if err := errors.Join(err, l.flush(int(event.Fd))); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *natsLoop) register(op, client int) error {
	c := l.clients[client]
	event := syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(client)}
	if c.blocked {
		event.Events |= syscall.EPOLLOUT
	}
	return syscall.EpollCtl(l.epoll, op, c.socket.fd, &event)
}

func (l *natsLoop) flush(client int) error {
	c := l.clients[client]
	blocked, err := c.flush()
	if err != nil || blocked == c.blocked {
		return err
	}
	c.blocked = blocked
	return l.register(syscall.EPOLL_CTL_MOD, client)
}

// next starts another operation in a free slot, unless the loop is ending.
func (l *natsLoop) next(c *loopClient, slot int) {
	switch {
	case l.spec.op == opLoad && l.loaded < l.spec.keys:
		key := l.loaded
		if l.spec.shuffled {
			key = shuffle(key, l.spec.keys)
		}
		l.send(c, slot, key)
		l.loaded++
	case l.spec.op != opLoad && !l.ctl.stop.Load():
		l.send(c, slot, c.random.IntN(l.spec.keys))
	}
}

func (l *natsLoop) send(c *loopClient, slot, key int) {
	l.inFlight++
	c.requests[slot] = request{nanos(), key}
	switch l.spec.op {
	case opGet:
		c.publish("$JS.API.DIRECT.GET.KV_"+bucket+".", key, 0, slot, nil)
	case opIncrement, opStreamIncrement:
		c.increment(l.spec.op, slot)
	default:
		c.publish("", key, l.spec.buckets, slot, c.random.value(l.spec.size))
	}
}

func (l *natsLoop) reply(c *loopClient, slot int, header, body []byte) {
	l.inFlight--
	r := c.requests[slot]
	var refusal []byte
	switch {
	case bytes.HasPrefix(header, []byte("NATS/1.0 ")):
		refusal, _, _ = bytes.Cut(header, []byte("\r"))
	case l.spec.op == opGet && len(body) != l.spec.size:
		refusal = []byte("wrong value")
	case l.spec.op != opGet && bytes.Contains(body, []byte(`"error"`)):
		refusal = body
	}
	if refusal == nil {
		l.ctl.done.Add(1)
		if l.ctl.measuring.Load() {
			l.result.latency.add(nanos() - r.start)
		}
	} else {
		l.result.refusals[string(refusal)]++
		if l.spec.op == opLoad && l.result.refusals[string(refusal)] < 10_000 {
			l.send(c, slot, r.key)
			return
		}
	}
	l.next(c, slot)
}
