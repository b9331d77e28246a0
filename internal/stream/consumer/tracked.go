package consumer

// A consumer tracks each message that awaits an acknowledgement or has used up max_deliver. These records grow as
// consumers times messages, so a quota can limit them. The limit only decides whether the delivering server sends a new
// message, and never how a journal is applied.

func (a *Acks) tracked() int { return a.pending.Len() + a.exhausted.Len() + a.withheld.len() }

func (a *Acks) atTrackedMax() bool { return a.trackedMax > 0 && a.tracked() >= a.trackedMax }

// Tracking measures and limits the messages that one consumer tracks.
type Tracking struct{ c *Consumer }

// TrackingOf returns the Tracking of a consumer.
func TrackingOf(c *Consumer) Tracking { return Tracking{c} }

// Len returns the number of tracked messages.
func (t Tracking) Len() int { return t.c.acks.tracked() }

// Limit pauses new deliveries, as max_ack_pending does, while the consumer tracks n or more messages. Zero removes the
// limit.
func (t Tracking) Limit(n int) { t.c.acks.trackedMax = n }

// Throttled reports whether a client waits for a new message that Limit holds back.
func (t Tracking) Throttled() bool {
	return t.c.acks.atTrackedMax() && t.c.wanted() && t.c.source.pending() > 0
}

// Tracked returns the number of messages that all replicated consumers track, as far as the log has been applied.
func (g *Registry) Tracked() int64 { return g.tracked.Load() }
