package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand"
	"strconv"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/process"
)

// increment is the step of keyModel for an increment by 1. It changes nothing if the value is no number.
func (s state) increment(out output) (bool, state) {
	n, err := strconv.ParseInt(s.value, 10, 64)
	sum, floor := strconv.FormatInt(n+1, 10), max(s.revision, s.floor)
	switch {
	case err != nil && s.value != "":
		return out.refused || out.unknown, s
	case out.unknown:
		return true, state{value: sum, floor: floor, open: true}
	}
	return !out.refused && out.value == sum && out.revision > floor, state{value: sum, revision: out.revision}
}

// increment sends the plain request.
func (c *client) increment(ctx context.Context, key string) (out output, err error) {
	m, err := c.nc.RequestWithContext(ctx, api.Prefix+api.IncrementSubject+bucket+"."+key, nil)
	if err != nil {
		return out, err
	}
	var reply struct {
		Error    *jetstream.APIError
		Value    json.Number
		Revision uint64
	}
	if err := json.Unmarshal(m.Data, &reply); err != nil {
		c.t.Errorf("the reply to an increment is %q", m.Data)
		return out, err
	}
	if reply.Error != nil {
		return out, reply.Error
	}
	return output{value: reply.Value.String(), revision: reply.Revision}, nil
}

func TestKeyModelFindsWrongIncrements(t *testing.T) {
	op := func(call, ret int64, in input, out output) porcupine.Operation {
		return porcupine.Operation{Input: in, Output: out, Call: call, Return: ret}
	}
	incr, get := input{op: "incr"}, input{op: "get"}
	one, lost := op(1, 4, incr, output{value: "1", revision: 1}), op(2, 1<<62, incr, output{unknown: true})
	text := op(1, 2, input{op: "put", value: "a"}, output{revision: 1})
	for name, c := range map[string]struct {
		ops []porcupine.Operation
		ok  bool
	}{
		"right":               {[]porcupine.Operation{one, op(2, 3, incr, output{value: "2", revision: 2})}, true},
		"same value twice":    {[]porcupine.Operation{one, op(2, 3, incr, output{value: "1", revision: 2})}, false},
		"unknown counts once": {[]porcupine.Operation{one, lost, op(5, 6, get, output{value: "2", revision: 2})}, true},
		"unknown counts not":  {[]porcupine.Operation{one, lost, op(5, 6, get, output{value: "1", revision: 1})}, true},
		"unknown twice":       {[]porcupine.Operation{one, lost, op(5, 6, get, output{value: "3", revision: 3})}, false},
		"wrong refusal":       {[]porcupine.Operation{one, op(5, 6, incr, output{refused: true})}, false},
		"text is refused":     {[]porcupine.Operation{text, op(5, 6, incr, output{refused: true})}, true},
		"text is replaced":    {[]porcupine.Operation{text, op(5, 6, incr, output{value: "1", revision: 2})}, false},
	} {
		if got := porcupine.CheckOperations(keyModel, c.ops); got != c.ok {
			t.Errorf("%s: %v", name, got)
		}
	}
}

// TestLinearizableWithIncrements has cleatkv increment one key through every server, while servers are killed, stopped
// and cut off. The package retries and changes servers, and must never count twice.
func TestLinearizableWithIncrements(t *testing.T) {
	const clients = 6
	l := newLinear(t, 3, jetstream.KeyValueConfig{})
	var values [clients][]int64
	var unknown [clients]int64
	l.run(t, clients, func(ctx context.Context, n int) {
		values[n], unknown[n] = l.incrementUntil(ctx, t, l.servers[n%len(l.servers)])
	})
	random := rand.New(rand.NewSource(*seed))
	kinds := random.Perm(len(nemeses))
	for fault := range *kills {
		l.endure(t, fault+1, nemeses[kinds[fault%len(kinds)]], random)
	}
	l.stop()
	l.load.Wait()

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var final int64
	b, err := openCounters(ctx, l.servers[0].Connect(t))
	if err == nil {
		err = b.Update(ctx, func(tx *cleatkv.Tx) (err error) {
			value, err := tx.Get("counter")
			final, _ = strconv.ParseInt(string(value), 10, 64) // 0 fails below.
			return err
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	seen, open := map[int64]bool{}, int64(0)
	for n := range clients {
		open += unknown[n]
		for _, value := range values[n] {
			if seen[value] || value > final {
				t.Fatalf("the value %d was returned twice, or is above the final value %d", value, final)
			}
			seen[value] = true
		}
	}
	t.Logf("%d confirmed, %d unknown, final value %d", len(seen), open, final)
	if confirmed := int64(len(seen)); confirmed == 0 || final < confirmed || final > confirmed+open {
		t.Error("the final value is not between the confirmed increments and those plus the unknown ones")
	}
}

func openCounters(ctx context.Context, nc *nats.Conn) (*cleatkv.Bucket, error) {
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(2*time.Second))
	if err != nil {
		return nil, err
	}
	return cleatkv.Open(ctx, js, bucket, cleatkv.SwitchServers())
}

// incrementUntil returns the confirmed values, and the number of unknown outcomes.
func (l *linear) incrementUntil(ctx context.Context, t *testing.T, server *process.Server) (values []int64, unknown int64) {
	nc, err := nats.Connect(server.URL(), cleatkv.Failover(), nats.RetryOnFailedConnect(true))
	if err != nil {
		t.Error(err)
		return nil, 0
	}
	defer nc.Close()
	b, err := openCounters(ctx, nc)
	if err != nil {
		t.Error(err)
		return nil, 0
	}
	for ctx.Err() == nil {
		switch value, _, err := b.Increment(ctx, "counter", 1); {
		case err == nil:
			l.acked.Add(1)
			values = append(values, value)
		case errors.Is(err, cleatkv.ErrUnknownOutcome):
			unknown++
		}
	}
	return values, unknown
}
