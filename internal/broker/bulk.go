package broker

import "github.com/cleatkv/cleat/internal/subject"

// bulkWildcardsMax is how many wildcard subscriptions of a Bulk notify the account's watches one by one.
const bulkWildcardsMax = 8

// Bulk opens and closes many internal subscriptions of one account. Finding the watches that a wildcard affects can
// visit all of them, which would take quadratic time for a long list. A Bulk checks all watches once instead, in End.
type Bulk struct {
	account   *Account
	wildcards int
}

// Bulk starts a series of changes. The caller must call End.
func (a *Account) Bulk() *Bulk { return &Bulk{account: a} }

// SubscribeTraced is like Account.Subscribe, for a handler that records its own outcome in a message's Trace. The
// handler must respect Trace.Only. bucket says that it stores the messages in a bucket; see Client.MayName.
func (b *Bulk) SubscribeTraced(subj string, bucket bool, fn func(*Msg)) *Sub {
	s := &Sub{account: b.account, subject: subj, fn: fn, traces: true}
	if bucket && !namesJetStream(subj) {
		s.leadsTo = b.account.leadsToBucket
	}
	b.account.insertWith(s, b.changed)
	return s
}

// Close ends an internal subscription of the account.
func (b *Bulk) Close(s *Sub) {
	if !s.closed.Swap(true) {
		b.account.removeWith(s, b.changed)
	}
}

// End notifies the watches whose notification was deferred.
func (b *Bulk) End() {
	if b.wildcards > bulkWildcardsMax {
		b.account.interestChanged(">")
	}
}

func (b *Bulk) changed(subj string) {
	if subject.HasWildcard(subj) {
		b.wildcards++
		if b.wildcards > bulkWildcardsMax {
			return
		}
	}
	b.account.interestChanged(subj)
}
