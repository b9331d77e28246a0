package peer

import "github.com/zeebo/xxh3"

// Flow identifies frames of one lane that must arrive in order. When the link is full, flows take turns, so a frame may
// overtake those of other flows. Two senders whose flows collide only share their turns.
type Flow uint64

// Flows that all senders on a lane share.
const (
	// Urgent frames never wait for a turn, and no later frame of the lane overtakes them. They must be small or rare.
	Urgent Flow = iota
	FlowSnapshots
	FlowRequests     // API requests that concern no particular group
	FlowReplies      // outcomes of commands, and short replies to API requests
	FlowLargeReplies // other replies to API requests
)

// GroupFlow returns the flow of a Raft group's appends, or of the commands and requests for it.
func GroupFlow(group uint64) Flow { return Flow(group | 1<<63) }

// ClientFlow returns the flow of the messages that one connection publishes.
func ClientFlow(id uint64) Flow { return Flow(id | 1<<62) }

// NamedFlow returns the flow with the given name.
func NamedFlow(name string) Flow { return Flow(xxh3.HashString(name) | 1<<61) }
