package routes

import (
	"encoding/json"
	"fmt"
	"sync"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

// sender identifies the client that published a message which a server without JetStream has relayed. JetStream checks
// that client's permissions again when a request would make the server read or publish on its behalf. The JSON keys are
// part of the protocol between servers.
type sender struct {
	Account      string      `json:"account"`
	User         string      `json:"user,omitempty"`
	Leaf         bool        `json:"leaf,omitempty"`
	NoResponders bool        `json:"no_responders,omitempty"`
	Rules        *auth.Rules `json:"rules,omitempty"` // nil allows everything
	Name         string      `json:"name,omitempty"`  // of the connection, for audited buckets
	Claimed      bool        `json:"claimed,omitempty"`
}

// sendersMax bounds a senderCache, which is emptied when it is full.
const sendersMax = 1024

// senderCache caches the senders of relayed messages, so that their permissions are not encoded or compiled again for
// each message.
type senderCache struct {
	mu      sync.Mutex
	encoded map[sender][]byte
	clients map[string]*broker.Client
}

// encode returns the encoded sender, which is empty if the server itself sent the message. sole says whether
// the gateway is the message's only recipient, and may therefore answer "no responders".
func (c *senderCache) encode(client *broker.Client, sole bool) []byte {
	if client == nil {
		return nil
	}
	id := client.Identity()
	s := sender{client.Account().Name(), id.User, client.IsLeaf(), sole && client.Traits().NoResponders, id.Permissions.Rules(), client.Traits().Name, id.Claimed}
	c.mu.Lock()
	defer c.mu.Unlock()
	if b, ok := c.encoded[s]; ok {
		return b
	}
	b, err := json.Marshal(s)
	if err != nil {
		panic(fmt.Sprintf("routes: encode sender: %v", err)) // A sender always encodes as JSON.
	}
	if c.encoded == nil || len(c.encoded) >= sendersMax {
		c.encoded = make(map[sender][]byte)
	}
	c.encoded[s] = b
	return b
}

// client reverses encode.
func (c *senderCache) client(b *broker.Broker, encoded []byte) (*broker.Client, error) {
	if len(encoded) == 0 {
		return nil, nil
	}
	c.mu.Lock()
	client := c.clients[string(encoded)]
	c.mu.Unlock()
	if client != nil {
		return client, nil
	}
	var s sender
	if err := json.Unmarshal(encoded, &s); err != nil {
		return nil, fmt.Errorf("%w: sender: %w", errMalformed, err)
	}
	permissions, err := auth.Compile(s.Rules)
	if err != nil {
		return nil, fmt.Errorf("%w: sender: %w", errMalformed, err)
	}
	client = broker.NewStandIn(b.Account(s.Account), broker.Identity{User: s.User, Claimed: s.Claimed, Permissions: permissions}, broker.Traits{Name: s.Name, NoResponders: s.NoResponders}, s.Leaf)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.clients == nil || len(c.clients) >= sendersMax {
		c.clients = make(map[string]*broker.Client)
	}
	c.clients[string(encoded)] = client
	return client, nil
}
