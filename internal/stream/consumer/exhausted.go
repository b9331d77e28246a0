package consumer

// A message that has used up max_deliver is exhausted. It is not delivered again and does not count as outstanding. It was
// not processed either, so an interest or work queue stream keeps it until it is acknowledged, terminated or removed.

// giveUp ends the deliveries of an outstanding message.
func (a *Acks) giveUp(seq uint64) { a.do(op{kind: opExhaust, seq: seq}) }

func (a *Acks) usedUp(u unacked) bool { return a.rule.MaxDeliver > 0 && u.count >= a.rule.MaxDeliver }

// tracks reports whether a message awaits an ack or has used up max_deliver without one.
func (a *Acks) tracks(seq uint64) bool {
	_, outstanding := a.pending.Get(seq)
	return outstanding || a.exhausted.Contains(seq) || a.withheld.contains(seq)
}

// trackedThrough lists the sequences, up to last, of the messages that await an ack or have used up max_deliver.
func (a *Acks) trackedThrough(last uint64) (seqs []uint64) {
	add := func(seq uint64) bool {
		if seq <= last {
			seqs = append(seqs, seq)
		}
		return seq < last
	}
	a.pending.Scan(func(seq uint64, _ unacked) bool { return add(seq) })
	a.exhausted.Scan(add)
	return append(seqs, a.withheld.through(last)...)
}

// sweep stops redelivering the messages that have reached max_deliver and whose last ack wait has ended since the
// previous sweep. It runs even if no client is asking for messages.
func (a *Acks) sweep(now int64, exceeded func(seq uint64, count int)) {
	from := dueKey{at: a.swept + 1}
	a.swept = now
	if a.due == nil || a.rule.MaxDeliver <= 0 {
		return
	}
	var ended []uint64
	a.due.Ascend(from, func(k dueKey) bool {
		if u, _ := a.pending.Get(k.seq); k.at <= now && a.usedUp(u) {
			ended = append(ended, k.seq)
		}
		return k.at <= now
	})
	for _, seq := range ended {
		count := a.Count(seq)
		a.giveUp(seq)
		exceeded(seq, count)
	}
}

// nextSweep returns the earliest acknowledgement deadline that sweep has not processed yet, or 0 if there is none.
func (a *Acks) nextSweep() (at int64) {
	if a.due != nil {
		a.due.Ascend(dueKey{at: a.swept + 1}, func(k dueKey) bool {
			if k.at != never {
				at = k.at
			}
			return false
		})
	}
	return at
}

// lastDue returns when the last ack wait ends, or 0.
func (a *Acks) lastDue() int64 {
	if a.due != nil {
		if k, ok := a.due.Max(); ok && k.at != never {
			return k.at
		}
	}
	return 0
}

// changeRule replaces the redelivery rule, and recomputes the deadlines of the unacknowledged messages. If redeliver is
// set, those messages become due immediately.
func (a *Acks) changeRule(rule AckRule, redeliver bool) {
	var moved []dueKey
	a.pending.Scan(func(seq uint64, u unacked) bool {
		switch shift := rule.due(0, u.count) - a.rule.due(0, u.count); {
		case u.due == never:
		case redeliver:
			moved = append(moved, dueKey{a.delivered.Active, seq})
		case shift != 0:
			moved = append(moved, dueKey{u.due + shift, seq})
		}
		return true
	})
	a.setRule(rule)
	for _, k := range moved {
		a.Delay(k.seq, k.at)
		a.swept = 0
	}
}
