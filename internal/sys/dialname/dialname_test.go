package dialname

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// slowNetwork takes ten seconds for a lookup. Its address 192.0.2.N answers with the Nth error, or never with errSilent.
func slowNetwork(answers ...error) dialer {
	return dialer{
		lookup: func(ctx context.Context, _ string) (ips []net.IPAddr, _ error) {
			time.Sleep(10 * time.Second)
			for i := range answers {
				ips = append(ips, net.IPAddr{IP: net.IPv4(192, 0, 2, byte(i))})
			}
			return ips, ctx.Err()
		},
		connect: func(ctx context.Context, _, address string) (net.Conn, error) {
			answer := answers[address[len("192.0.2.")]-'0']
			if answer == errSilent {
				<-ctx.Done()
			}
			return nil, errors.Join(ctx.Err(), answer)
		},
	}
}

var errSilent = errors.New("silent")

func TestLookupAndEachAddressHaveTheirOwnTime(t *testing.T) {
	for name, c := range map[string]struct {
		answers []error
		want    error
	}{
		"one address":              {[]error{nil}, nil},
		"the last one answers":     {[]error{errSilent, syscall.ECONNREFUSED, errSilent, nil}, nil},
		"all refuse":               {[]error{syscall.ECONNREFUSED, syscall.ECONNREFUSED}, syscall.ECONNREFUSED},
		"one may still be running": {[]error{syscall.ECONNREFUSED, errSilent}, errSilent},
		"one is unroutable":        {[]error{syscall.ECONNREFUSED, syscall.ENETUNREACH}, syscall.ECONNREFUSED},
	} {
		synctest.Test(t, func(t *testing.T) {
			if _, err := slowNetwork(c.answers...).dial(t.Context(), "hub.test:7422", time.Second); !errors.Is(err, c.want) {
				t.Errorf("%s: got %v, want %v", name, err, c.want)
			}
		})
	}
}
