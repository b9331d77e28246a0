package broker

// Class says what may overtake a message on its way to a client, and when the message may be discarded. Its sender sets
// it. Nothing overtakes a message of the same subscription. See ADR 115.
//
// The values are part of the protocol between servers, where they take three bits.
type Class uint8

const (
	// ClassDirect overtakes the lanes, and is never discarded.
	ClassDirect Class = iota

	// ClassPaced waits in a lane, and is never discarded, because its consumer would not repeat it.
	ClassPaced

	// ClassPacedListing is ClassPaced for a listing; see listing.go.
	ClassPacedListing

	// ClassWatch waits in a lane. Its client resumes after the last delivery that it has received, so it is discarded when
	// the client unsubscribes, or must move to another server.
	ClassWatch

	// ClassWatchListing is ClassWatch for a listing.
	ClassWatchListing

	// ClassChunk is a part of a backup. It waits in a lane, and is discarded when the client unsubscribes.
	ClassChunk

	// ClassHeartbeat is discarded if its subscription has a lane. It would arrive among the deliveries, and the JavaScript
	// client ends a listing at the first heartbeat.
	ClassHeartbeat

	// ClassInfo describes a consumer. It is ClassDirect, but follows at least one of that consumer's waiting deliveries.
	// Otherwise nats-py would take the bucket for empty.
	ClassInfo
)

func (c Class) paced() bool { return c >= ClassPaced && c <= ClassChunk }
func (c Class) lists() bool { return c == ClassPacedListing || c == ClassWatchListing }

// Resumable reports whether the message is a delivery that its client asks for again if it is lost.
func (c Class) Resumable() bool { return c == ClassWatch || c == ClassWatchListing }

// Classifier knows the formats of JetStream's messages. Its methods must neither block nor call the broker.
type Classifier interface {
	// Classify returns the class of a message from another server, given the class that this server has reported. Leaf
	// connections and older servers report none or only a part of it.
	Classify(m *Msg) Class

	// Refusal returns the status that tells a client to repeat the read that m answers, or nil if m is no such reply.
	Refusal(m *Msg) []byte

	// DeliverSubject returns the deliver subject of the consumer that a message of ClassInfo describes.
	DeliverSubject(info []byte) string
}

// classify completes the class of a message from another server.
func (b *Broker) classify(m *Msg) {
	if b.Classifier != nil {
		m.Class = b.Classifier.Classify(m)
	}
}

// classOf is classify for a message that has no frame yet. It borrows one, so that the message stays off the heap.
func (o *Batch) classOf(a *Account, m Msg) Class {
	f := o.push()
	defer o.pop(f)
	f.msg = m
	a.broker.classify(&f.msg)
	return f.msg.Class
}

// DeliverAs is Deliver for a message of the given class.
func (a *Account) DeliverAs(out *Batch, class Class, to, queue, subj, reply string, hdr, data []byte) (delivered int) {
	to, m := addressed(to, subj, reply, hdr, data)
	m.Class = class
	return a.send(out, to, queue, m)
}

// PublishAs is Publish for a message of the given class and content.
func (a *Account) PublishAs(out *Batch, class Class, content Content, to, reply string, hdr, data []byte) {
	to, m := addressed(to, to, reply, hdr, data)
	m.Class, m.Content = class, content
	a.send(out, to, "", m)
}
