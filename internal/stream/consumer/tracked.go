package consumer

// A consumer tracks each message that awaits an acknowledgement or has used up max_deliver. These records grow as
// consumers times messages, so a quota can limit them. The limit only decides whether the delivering server sends a new
// message, and never how a journal is applied.

func (a *Acks) tracked() int { return a.pending.Len() + a.exhausted.Len() + a.withheld.len() }

func (a *Acks) atTrackedMax() bool { return a.trackedMax > 0 && a.tracked() >= a.trackedMax }

// Tracked returns the number of tracked messages.
func (c *Consumer) Tracked() int { return c.acks.tracked() }

// LimitTracked pauses new deliveries, as max_ack_pending does, while the consumer tracks n or more messages. Zero removes the
// limit.
func (c *Consumer) LimitTracked(n int) { c.acks.trackedMax = n }

// Throttled reports whether a client is waiting for a message that only the limit of LimitTracked keeps from delivery.
func (c *Consumer) Throttled() bool {
	return c.acks.atTrackedMax() && c.wanted() && c.source.pending() > 0
}

// Tracked returns the number of messages that all replicated consumers track, as far as the log has been applied.
func (g *Registry) Tracked() int64 { return g.tracked.Load() }
