package transfer

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"sync/atomic"
	"time"
)

// Arrival is a state that is being received. Read blocks until more of it has arrived, and fails if the transfer ends
// early. Nothing that was read may be trusted before Verify succeeds.
type Arrival struct {
	From  uint64
	Label []byte
	Space int64 // see State.Space; 0 if unknown

	pipe *io.PipeReader
	sum  hash.Hash
	end  frame // set before the pipe reports io.EOF
}

func (a *Arrival) Read(p []byte) (int, error) {
	n, err := a.pipe.Read(p)
	a.sum.Write(p[:n])
	return n, err
}

// Verify waits for the end of the transfer, checks that exactly the sender's bytes were read, and returns the trailer.
func (a *Arrival) Verify() (trailer []byte, err error) {
	rest, err := io.Copy(io.Discard, a)
	switch {
	case err != nil:
		return nil, err
	case rest > 0:
		return nil, fmt.Errorf("the snapshot is corrupt: %d trailing bytes", rest)
	case !bytes.Equal(a.sum.Sum(nil), a.end.sum):
		return nil, errors.New("the snapshot is corrupt: checksum mismatch")
	}
	return a.end.rest, nil
}

// incoming is the receiving side of one transfer. Its goroutine owns it. Frames that do not fit into the inbox are
// dropped, and the sender repeats them.
type incoming struct {
	t        *Transfers
	k        key
	arrival  *Arrival
	pipe     *io.PipeWriter
	inbox    chan frame
	gone     chan struct{} // closed when another state with the same label has replaced it
	consumed chan struct{} // closed when Options.Consume has returned
	err      error         // its result

	size     atomic.Int64 // received so far
	gap      bool         // the sender was told of a gap
	complete bool         // the end has arrived
	over     bool         // the sender was told the result
}

// open begins to receive a state, if it is wanted.
func (t *Transfers) open(k key, label []byte, space int64) (*incoming, error) {
	if err := t.opts.Admit(k.from, label); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if have := t.incoming[k]; have != nil {
		return have, nil
	}
	replaced := t.withLabel(label)
	if replaced == nil && t.arriving >= arrivalsMax {
		return nil, fmt.Errorf("the server is already receiving %d snapshots", arrivalsMax)
	}
	if replaced != nil {
		close(replaced.gone)
		delete(t.incoming, replaced.k)
	}
	r, w := io.Pipe()
	in := &incoming{
		t: t, k: k, arrival: &Arrival{From: k.from, Label: label, Space: space, pipe: r, sum: sha256.New()}, pipe: w,
		inbox: make(chan frame, inboxFrames), gone: make(chan struct{}), consumed: make(chan struct{}),
	}
	t.incoming[k] = in
	t.arriving++
	t.opts.Go(in.run)
	t.opts.Go(func() { in.consume(replaced) })
	return in, nil
}

// withLabel returns the incoming state with that label, or nil. t.mu is held.
func (t *Transfers) withLabel(label []byte) *incoming {
	for _, in := range t.incoming { // order: there is at most one
		if bytes.Equal(in.arrival.Label, label) {
			return in
		}
	}
	return nil
}

// Incoming reports whether a state with that label is being received, and how many bytes have arrived.
func (t *Transfers) Incoming(label []byte) (size int64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if in := t.withLabel(label); in != nil {
		return in.size.Load(), true
	}
	return 0, false
}

func (in *incoming) put(f frame) {
	select {
	case in.inbox <- f:
	default:
	}
}

// consume runs Options.Consume, once the state that this one has replaced has freed its space.
func (in *incoming) consume(replaced *incoming) {
	if replaced != nil {
		<-replaced.consumed
	}
	in.err = in.t.opts.Consume(in.arrival)
	_ = in.arrival.pipe.Close() // It never fails.
	in.t.mu.Lock()
	in.t.arriving--
	in.t.mu.Unlock()
	close(in.consumed)
}

// run handles frames until the transfer is over and the sender has had time to learn the result.
func (in *incoming) run() {
	defer in.close()
	idle := time.NewTimer(idleMax)
	defer idle.Stop()
	gone, consumed := in.gone, in.consumed
	for {
		select {
		case <-in.t.opts.Ctx.Done():
			return
		case <-gone:
			if !in.complete && !in.over { // Otherwise the two senders would replace each other in turns.
				in.t.post(in.k.from, resultFrame(in.k.id, errors.New("a newer transfer has replaced this one")))
			}
			if !in.complete || in.over {
				return
			}
			gone = nil // It is being installed.
		case <-consumed:
			in.over, consumed = true, nil
			in.t.post(in.k.from, resultFrame(in.k.id, in.err))
			idle.Reset(lingerFor)
		case <-idle.C:
			if !in.complete || in.over {
				return
			}
			idle.Reset(idleMax)
		case f := <-in.inbox:
			if f.step == stepAbort && !in.complete {
				return
			}
			in.handle(f)
			if !in.over {
				idle.Reset(idleMax)
			}
		}
	}
}

// close stops the consumer. The transfer stays listed until that has returned, so that a successor waits for it.
func (in *incoming) close() {
	_ = in.pipe.CloseWithError(errGivenUp) // It never fails, and does not replace an earlier io.EOF.
	<-in.consumed
	in.t.mu.Lock()
	defer in.t.mu.Unlock()
	if in.t.incoming[in.k] == in {
		delete(in.t.incoming, in.k)
	}
}

func (in *incoming) handle(f frame) {
	switch {
	case in.over:
		if f.step == stepOffer {
			in.t.post(in.k.from, resultFrame(in.k.id, in.err))
		}
	case f.step == stepOffer:
		in.gap = false
		in.t.post(in.k.from, haveFrame(in.k.id, f.question, in.size.Load()))
	case in.complete: // The frame is a duplicate.
	case f.step == stepChunk:
		in.chunk(f)
	case f.step == stepEnd && f.offset == in.size.Load():
		in.complete, in.arrival.end = true, f
		_ = in.pipe.Close() // It never fails.
	case f.step == stepEnd:
		in.missing()
	}
}

// chunk passes a chunk to the consumer if it is the next one.
func (in *incoming) chunk(f frame) {
	size := in.size.Load()
	if f.damaged || f.offset > size || f.offset < size && f.offset+int64(len(f.rest)) > size {
		in.missing()
		return
	}
	if f.offset == size {
		if _, err := in.pipe.Write(f.rest); err != nil {
			return // The consumer has returned, and run reports its result.
		}
		size = in.size.Add(int64(len(f.rest)))
		in.gap = false
		select { // The rate limit delays the acknowledgement, so the sender stops after one window.
		case <-in.t.opts.Ctx.Done():
			return
		case <-time.After(pay(in.t.in, time.Now(), len(f.rest))):
		}
	}
	in.t.post(in.k.from, haveFrame(in.k.id, 0, size))
}

// missing reports a gap to the sender, once.
func (in *incoming) missing() {
	if !in.gap {
		in.gap = true
		in.t.post(in.k.from, head(stepGap, in.k.id))
	}
}
