package peer

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/sim/simnet"
)

const (
	kindLarge = KindFirst + iota
	kindTimed
)

// meter is a handler that counts the bytes of large frames, and the delays of timed ones.
type meter struct {
	*recorder
	bytes  int
	delays []time.Duration
	downs  int
}

func (m *meter) NewReceiver() Receiver { return m }

func (m *meter) Frame(_ uint64, kind Kind, payload []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if kind == kindTimed {
		m.delays = append(m.delays, time.Since(time.Unix(0, int64(binary.LittleEndian.Uint64(payload)))))
	} else {
		m.bytes += len(payload)
	}
	return nil
}

func (m *meter) Down(uint64, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.downs++
}

// pair is two connected servers on a simulated link.
type pair struct {
	network *simnet.Network
	senders int // of bulk traffic
	servers [2]*Transport
	meters  [2]*meter
}

// segmented splits writes as TCP would, because the simulated link delivers each write in one piece.
type segmented struct{ net.Conn }

func (c segmented) Write(p []byte) (int, error) {
	for segment := range slices.Chunk(p, max(len(p)/16, 1400)) {
		if _, err := c.Conn.Write(segment); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

var pairHosts = [2]string{"127.0.1.1", "127.0.1.2"}

func newPair(t *testing.T, link simnet.Link) *pair {
	p := &pair{network: simnet.New(1)}
	p.shape(link)
	for i, host := range pairHosts {
		p.meters[i] = &meter{recorder: newRecorder()}
		p.servers[i] = listen(t, uint64(i+1), p.meters[i], func(o *Options) {
			port := p.network.Plug(host)
			o.Listen, o.ListenOn = host+":6222", port.Listen
			o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				conn, err := port.Dial(ctx, address)
				return segmented{conn}, err
			}
		})
		p.servers[i].Dial(pairHosts[1-i] + ":6222")
	}
	time.Sleep(5 * time.Second)
	return p
}

func (p *pair) shape(to simnet.Link) {
	for i := range 2 {
		p.network.Change(pairHosts[i], pairHosts[1-i], func(l *simnet.Link) {
			l.Rate, l.Delay, l.Jitter, l.Loss = to.Rate, to.Delay, to.Jitter, to.Loss
		})
	}
}

// load fills the link with three flows on two lanes, while a fourth sends small frames. It returns
// the bytes per second and the small frames' 95th percentile delay.
func (p *pair) load(t *testing.T, frameBytes int, period time.Duration) (rate int, delay time.Duration) {
	m, large := p.meters[1], make([]byte, frameBytes)
	m.mu.Lock()
	m.bytes, m.delays = 0, nil
	m.mu.Unlock()
	for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(11 * time.Millisecond) {
		for i, s := range p.servers[:p.senders] {
			for to := uint64(2 - i); s.Traffic()[to].Pending < 2<<20; {
				for group, lane := range []Lane{LaneRaft, LaneRaft, LaneRequests} {
					if err := s.Send(to, lane, GroupFlow(uint64(group)), kindLarge, func(b []byte) []byte { return append(b, large...) }); err != nil {
						t.Fatal(err)
					}
				}
			}
		}
		if err := p.servers[0].Send(2, LaneRaft, GroupFlow(9), kindTimed, func(b []byte) []byte {
			return binary.LittleEndian.AppendUint64(b, uint64(time.Now().UnixNano()))
		}); err != nil {
			t.Fatal(err)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.delays) == 0 || m.downs > 0 {
		t.Fatalf("%d small frames arrived, with %d disconnects", len(m.delays), m.downs)
	}
	slices.Sort(m.delays)
	return int(float64(m.bytes) / period.Seconds()), m.delays[len(m.delays)*95/100]
}

func TestBulkFillsTheLinkWithoutAQueue(t *testing.T) {
	const ms = time.Millisecond
	slow := simnet.Link{Rate: 1_250_000, Delay: 5 * ms}
	narrow := simnet.Link{Rate: 250_000, Delay: 5 * ms}
	lossy := simnet.Link{Rate: slow.Rate, Delay: slow.Delay, Loss: 0.0003}
	unsteady := simnet.Link{Rate: 2_500_000, Delay: 10 * ms, Jitter: 10 * ms}
	fast := simnet.Link{Rate: 100_000_000, Delay: ms}
	for _, c := range []struct {
		name        string
		first, then simnet.Link
		frameBytes  int
		period      time.Duration
		queueMax    time.Duration
	}{
		{"10 Mbit/s", slow, slow, 256 << 10, 8 * time.Second, 25 * ms},
		{"small frames", slow, slow, 500, 3 * time.Second, 25 * ms},
		{"zones", fast, fast, 1 << 20, 500 * ms, 20 * ms},
		{"the rate rises", slow, fast, 64 << 10, 500 * ms, 20 * ms},
		{"the rate falls", fast, slow, 64 << 10, 5 * time.Second, 25 * ms},
		{"the path gets longer", slow, simnet.Link{Rate: 5_000_000, Delay: 50 * ms}, 64 << 10, 5 * time.Second, 150 * ms},
		{"2 Mbit/s", slow, narrow, 64 << 10, 8 * time.Second, 80 * ms},
		{"pauses end", simnet.Link{Rate: slow.Rate, Delay: slow.Delay, Loss: 0.05}, slow, 64 << 10, 8 * time.Second, 80 * ms},
		{"pauses", lossy, lossy, 64 << 10, 8 * time.Second, burstFor},
		{"jitter", unsteady, unsteady, 64 << 10, 5 * time.Second, 80 * ms},
	} {
		for senders := 1; senders <= 2; senders++ {
			t.Run(fmt.Sprintf("%s, %d senders", c.name, senders), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					p := newPair(t, c.first)
					p.senders = senders
					p.load(t, c.frameBytes, 300*ms)
					p.shape(c.then)
					p.load(t, c.frameBytes, c.period) // The window adapts.
					rate, delay := p.load(t, c.frameBytes, c.period)
					t.Logf("%d %% of the rate, %s in queues", 100*rate/c.then.Rate, delay-c.then.Delay)
					percentMin, queueMax := 60, c.queueMax
					if senders == 2 { // Pongs wait behind data, so the data leaves in bursts whose size depends on scheduling.
						percentMin, queueMax = 15, 8*c.queueMax
					}
					if 100*rate/c.then.Rate < percentMin || delay-c.then.Delay > queueMax {
						t.Errorf("want at least %d %% and at most %s", percentMin, queueMax)
					}
				})
			})
		}
	}
}

// send queues a large frame from the first server.
func (p *pair) send(t *testing.T, bytes int) {
	if err := p.servers[0].Send(2, LaneRaft, GroupFlow(1), kindLarge, func(b []byte) []byte { return append(b, make([]byte, bytes)...) }); err != nil {
		t.Fatal(err)
	}
}

func (p *pair) received() int {
	m := p.meters[1]
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.bytes
}

func TestPausesDoNotCloseTheWindow(t *testing.T) {
	const frameBytes = 4 << 10
	for _, c := range []struct {
		link      simnet.Link
		perSecond int
	}{
		{simnet.Link{Loss: 0.1}, 60},
		{simnet.Link{Loss: 0.02}, 60},
		{simnet.Link{Loss: 0.02}, 400},
		{simnet.Link{Loss: 0.05, Delay: 25 * time.Millisecond}, 100},
		{simnet.Link{Loss: 0.05, Rate: 1_250_000}, 60},
		{simnet.Link{Jitter: 80 * time.Millisecond}, 200},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newPair(t, simnet.Link{})
			p.shape(c.link)
			var worst time.Duration
			every := time.Second / time.Duration(c.perSecond)
			for sent := range 20 * c.perSecond {
				worst = max(worst, time.Duration(sent-p.received()/frameBytes)*every)
				p.send(t, frameBytes)
				time.Sleep(every)
			}
			t.Logf("loss %g, jitter %s, %d frames/s: at most %s behind", c.link.Loss, c.link.Jitter, c.perSecond, worst)
			if worst > 4*time.Second {
				t.Error("requests would time out")
			}
		})
	}
}

func TestLargeFramesCrossALongLinkInOneTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const frames, frameBytes = 20, 900_000
		link := simnet.Link{Rate: 50_000_000, Delay: 25 * time.Millisecond}
		p := newPair(t, link)
		began := time.Now()
		for n := 1; n <= frames; n++ {
			p.send(t, frameBytes)
			for p.received() < n*frameBytes && time.Since(began) < time.Minute {
				time.Sleep(time.Millisecond)
			}
			time.Sleep(link.Delay) // for the reply
		}
		unpaced := frames * (2*link.Delay + frameBytes*time.Second/time.Duration(link.Rate))
		if took := time.Since(began); took > unpaced*115/100 {
			t.Errorf("took %s, against %s without a window", took, unpaced)
		}
	})
}

// Each flow's frames arrive intact and in order, and none overtakes an urgent frame.
func TestPacerKeepsOrder(t *testing.T) {
	for seed := range uint64(10) {
		r := rand.New(rand.NewPCG(seed, 0))
		p := newPacer(newWindow())
		var wire []byte
		var want [5][][]byte
		for n := range uint32(400) {
			flow := Flow(r.IntN(len(want)))
			payload := bytes.Repeat(binary.BigEndian.AppendUint32(nil, n), 1+r.IntN(1<<r.IntN(16)))
			want[flow] = append(want[flow], payload)
			var err error
			if wire, err = p.admit(appendFrame(wire, KindFirst+Kind(flow), func(b []byte) []byte { return append(b, payload...) }), len(wire), flow, 1<<30); err != nil {
				t.Fatal(err)
			}
			for r.IntN(5) == 0 || n == 399 && p.waiting > 0 {
				if p.waiting > 0 && p.confirmed == p.pinged {
					t.Fatalf("seed %d: frames wait, but no ping is outstanding", seed)
				}
				p.window.bytes.Store(windowMin << r.IntN(6))
				p.release(p.pinged)
				wire = p.fill(wire)
			}
		}
		var parts assembler
		for in, left := bufio.NewReader(bytes.NewReader(wire)), 400; left > 0; {
			kind, payload, err := readFrame(in, frameBytesMax)
			if kind == kindPart {
				kind, payload, err = parts.add(payload)
			}
			if err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			if kind < KindFirst {
				continue
			}
			flow := kind - KindFirst
			if !bytes.Equal(payload, want[flow][0]) || len(want[Urgent]) > 0 && bytes.Compare(want[Urgent][0], payload) < 0 {
				t.Fatalf("seed %d: frame %x of flow %d is damaged or early", seed, payload[:4], flow)
			}
			want[flow], left = want[flow][1:], left-1
		}
	}
}

func TestFullQueueRefusesOnlyTheFlowsThatFillIt(t *testing.T) {
	o := newOutbox(1 << 20)
	o.begin(&net.TCPConn{}, newWindow())
	send := func(flow Flow) error {
		return o.append(flow, KindFirst, func(b []byte) []byte { return append(b, make([]byte, 100<<10)...) })
	}
	for range 20 {
		_ = send(GroupFlow(1))
	}
	if full, other := send(GroupFlow(1)), errors.Join(send(GroupFlow(2)), send(Urgent)); !errors.Is(full, ErrFull) || other != nil {
		t.Errorf("the full flow got %v, and the others %v", full, other)
	}
}

func TestMalformedPartsAreRefused(t *testing.T) {
	part := func(kind Kind, size int, data string) []byte {
		return appendPart(nil, 1, kind, size, []byte(data))[frameHeader+1:]
	}
	for name, parts := range map[string][][]byte{
		"short":      {{1}},
		"huge":       {part(KindFirst, frameBytesMax, "a")},
		"nested":     {part(kindPart, 1, "a")},
		"too long":   {part(KindFirst, 2, "a"), part(KindFirst, 2, "bc")},
		"other kind": {part(KindFirst, 2, "a"), part(KindFirst+1, 2, "b")},
	} {
		var a assembler
		var err error
		for _, p := range parts {
			_, _, err = a.add(p)
		}
		if !errors.Is(err, errFrame) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// An older server sends a large frame in one piece, with its pings behind it, and hangs up if it gets no pong.
func TestSlowFrameKeepsItsConnectionAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t, simnet.Link{})
		conn, err := p.servers[0].opts.Dial(t.Context(), pairHosts[1]+":6222")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if err := writeHello(conn, Hello{Protocol: protocolNumber, Cluster: "C", Server: 3}); err != nil {
			t.Fatal(err)
		}
		r := newReader(conn)
		for piece := range slices.Chunk(appendFrame(nil, kindLarge, func(b []byte) []byte { return append(b, make([]byte, 1000)...) }), 100) {
			conn.SetDeadline(time.Now().Add(silenceMax))
			if _, _, err := r.frame(); err != nil {
				t.Fatal(err)
			}
			time.Sleep(3 * pingEvery)
			conn.Write(piece)
		}
		synctest.Wait()
		if p.meters[1].bytes != 1000 {
			t.Error("the frame did not arrive")
		}
	})
}
