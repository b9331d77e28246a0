package clusterview

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Client reads the state of a cluster and changes its leaders and members.
type Client struct{ kvclient.Client }

// change sends a request whose reply is either success or an error.
func (c Client) change(ctx context.Context, subject string, request any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	m, err := c.Conn.RequestWithContext(ctx, subject, body)
	if err != nil {
		return err
	}
	var answer struct {
		Error   *jetstream.APIError `json:"error"`
		Success bool                `json:"success"`
	}
	if err := json.Unmarshal(m.Data, &answer); err != nil {
		return fmt.Errorf("cannot decode the server's reply: %w", err)
	}
	switch {
	case answer.Error != nil:
		return &cli.Error{Code: cli.ExitCode(answer.Error), Err: errors.New(answer.Error.Description)}
	case !answer.Success:
		return errors.New("the server did not confirm the change: " + string(m.Data))
	}
	return nil
}

// await polls done until it returns true or the request timeout expires.
func (c Client) await(ctx context.Context, done func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	for {
		ok, err := done()
		switch {
		case ok:
			return nil
		case errors.Is(err, natskv.ErrDenied):
			return err
		}
		select {
		case <-ctx.Done():
			return errors.Join(err, errors.New("the change was accepted but is not visible yet; check its progress: cleat cluster status"))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// systemOnly converts the error of a request that only the system account may send. It takes "no responders" to mean
// that the user is not in that account.
func systemOnly(err error) error {
	if errors.Is(err, nats.ErrNoResponders) {
		return notSystem()
	}
	return kvclient.Explain(err, "", "")
}

func notSystem() error {
	return &cli.Error{Code: cli.ExitAuth, Err: errors.New("this command requires a user of the system account"), Hints: []string{
		"authenticate with --user, --creds or --context",
		"system users are defined in the server configuration: accounts { $SYS { users: [...] } }"}}
}

// NoStream is the error for a name that matches neither a bucket nor a stream.
func NoStream(name string) error {
	return &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("bucket or stream not found: %s", name),
		Hints: []string{"list buckets: cleat kv ls", "list all streams: cleat cluster peers"}}
}
