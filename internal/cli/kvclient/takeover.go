package kvclient

import (
	"context"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

// A put moves an ephemeral key to the command's connection, so the key is deleted soon after the command ends, although
// the program that registered it still runs. The commands refuse that. They do replace the key of a connection that is
// gone for good, so that a script can keep a key alive by repeating a put.

// unheldFor is how much of its TTL a session must have used up to prove that its connection is closed. The leader
// restarts the TTL of a connected session several times a second.
const unheldFor = 2 * time.Second

// refuseTakeovers fails if one of the puts would take an ephemeral key from a connection that may still need it.
func (c Client) refuseTakeovers(ctx context.Context, b *natskv.Bucket, rules LifetimeRules, puts []overwrite) error {
	abandoned := map[string]bool{} // by session
	for i := range puts {
		prior := &puts[i].prior
		if session := lifetimeOf(prior).Session; puts[i].effect(rules).TakesOver && !abandoned[session] {
			if err := c.checkAbandoned(ctx, b, prior); err != nil {
				return err
			}
			abandoned[session] = true
		}
	}
	return nil
}

// checkAbandoned fails unless the session that owns an entry has lost its connection for good.
func (c Client) checkAbandoned(ctx context.Context, b *natskv.Bucket, e *natskv.Entry) error {
	session := lifetimeOf(e).Session
	// A connection with a name can resume its session. If this one has a name too, it may be that successor.
	name, conn, _ := api.ParseSessionID(session)
	resumable := name != conn && b.Conn().Opts.Name == cli.DefaultConnectionName
	if !resumable && c.isDisconnected(ctx, b, session) {
		return nil
	}
	return &cli.Error{Code: cli.ExitConflict,
		Err: fmt.Errorf("nothing was written: key %s > %s is ephemeral and belongs to another connection", b.Name, e.Key),
		Hints: []string{"a write would move it to this command's connection, so it would be deleted while its owner still runs",
			"show the owner of " + session + ": cleat kv lease ls " + b.Name,
			"to take the key from its owner, delete it first: cleat kv del " + cli.Words(b.Name, e.Key)}}
}

// isDisconnected reports whether a session is known to have no open connection but this one.
func (c Client) isDisconnected(ctx context.Context, b *natskv.Bucket, session string) bool {
	origin, err := b.Origin(ctx)
	if err != nil {
		return false
	}
	c.Tolerate(natskv.LeaseSubject + "LIST")
	var page api.LeaseListResponse
	request := api.LeaseListRequest{After: session[:len(session)-1], Owners: true}
	list := func() error {
		return c.API().Extension(ctx, natskv.LeaseSubject+"LIST."+origin.Name, origin.Info.Config.Name, request, &page)
	}
	err = list()
	if natskv.HasCode(err, api.ErrKeysDenied.ErrCode) { // Only a user who may read all keys sees the owners.
		request.Owners = false
		err = list()
	}
	if err != nil {
		return false
	}
	for _, l := range page.Leases {
		if l.ID == session {
			// A command with a connection name resumes the session of its previous run as soon as it connects.
			own := l.Resumed && l.Owner != nil && l.Owner.Connection == b.Conn().Opts.Name
			return own || (request.Owners && l.Owner == nil) || l.Remaining < l.TTL-unheldFor
		}
	}
	return true // It has ended since the key was read.
}
