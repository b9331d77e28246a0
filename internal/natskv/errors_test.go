package natskv

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

func TestClassify(t *testing.T) {
	reply := func(e *api.Error) error {
		return &jetstream.APIError{Code: e.Code, ErrorCode: jetstream.ErrorCode(e.ErrCode), Description: e.Description}
	}
	for _, tc := range []struct {
		err                 error
		class               Class
		temporary, rejected bool
	}{
		{io.EOF, ClassOther, false, false},
		{context.Canceled, ClassCanceled, false, false},
		{context.DeadlineExceeded, ClassNoReply, true, false},
		{nats.ErrDisconnected, ClassNoReply, true, false},
		{nats.ErrMaxPayload, ClassOther, false, true},
		{nats.ErrNoResponders, ClassNoResponder, false, true},
		{errIgnored, ClassUnsupported, false, true},
		{&denial{violation("Publish", "a"), "a"}, ClassDenied, false, true},
		{jetstream.ErrKeyExists, ClassConflict, false, true},
		{jetstream.ErrMsgNotFound, ClassNotFound, false, true},
		{jetstream.ErrStreamNotFound, ClassNotFound, false, true},
		{reply(api.ErrUnavailable), ClassUnavailable, true, true},
		{reply(api.ErrTooManyRequests), ClassBusy, true, true},
		{reply(api.ErrInsufficientResources), ClassFull, false, true},
		{reply(api.ErrRequiredAPILevel), ClassUnsupported, false, true},
		{reply(api.ErrKeysDenied), ClassDenied, false, true},
	} {
		err := fmt.Errorf("wrapped: %w", tc.err)
		if Classify(err) != tc.class || Temporary(err) != tc.temporary || NoEffect(err) != tc.rejected {
			t.Errorf("%+v: class %d, temporary %t, rejected %t", tc, Classify(err), Temporary(err), NoEffect(err))
		}
	}
}

// grantingServer denies the first request, and answers the later ones, as after a reload of the permissions.
type grantingServer struct{}

func (grantingServer) InProcessConn() (net.Conn, error) {
	client, server := net.Pipe()
	go func() {
		fmt.Fprint(server, "INFO {\"max_payload\":1024,\"headers\":true}\r\n")
		sid, first := "", true
		for lines := bufio.NewScanner(server); lines.Scan(); {
			switch words := strings.Split(lines.Text(), " "); {
			case words[0] == "PING":
				go fmt.Fprint(server, "PONG\r\n")
			case words[0] == "SUB":
				sid = words[len(words)-1]
			case words[0] == "PUB" && first:
				first = false
				go fmt.Fprintf(server, "-ERR 'Permissions Violation for Publish to %q'\r\n", words[1])
			case words[0] == "PUB":
				reply := fmt.Sprintf("MSG %s %s 2\r\n{}\r\n", words[2], sid)
				time.AfterFunc(4*pollMin, func() { fmt.Fprint(server, reply) })
			}
		}
	}()
	return client, nil
}

func TestEarlierDenialDoesNotAnswerALaterRequest(t *testing.T) {
	nc, err := nats.Connect("", nats.InProcessServer(grantingServer{}), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := APIOf(js).GrantLease(t.Context(), "B", time.Minute); !Denied(err) {
		t.Fatalf("the first request ended with %v", err)
	}
	if _, err := APIOf(js).GrantLease(t.Context(), "B", time.Minute); err != nil {
		t.Errorf("the second request ended with %v", err)
	}
}
