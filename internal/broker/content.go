package broker

import "strings"

// Content says whether an opaque message may carry a bucket's data. Other messages show that by their subject, reply
// subject or headers, which survive any server. The values are part of the protocol between servers.
type Content uint8

const (
	ContentOther   Content = iota // it does not
	ContentPrivate                // it may, and is meant only for the user who requested it
	ContentUnknown                // it has passed a server that does not report the content
)

// Opaque reports whether a message has data, but neither headers nor a reply subject.
func Opaque(reply string, header, data []byte) bool {
	return len(data) > 0 && len(header) == 0 && reply == ""
}

// PublishPrivate is Publish for a reply or snapshot chunk that may carry a bucket's data; see ContentPrivate.
func (a *Account) PublishPrivate(out *Batch, to, reply string, hdr, data []byte) {
	a.PublishAs(out, ClassDirect, ContentPrivate, to, reply, hdr, data)
}

// Clone returns a copy of the message that stays valid, for Account.Resend.
func (m *Msg) Clone() Msg {
	return Msg{
		Subject: strings.Clone(m.Subject), Reply: strings.Clone(m.Reply), Content: m.Content, reach: m.reach,
		Header: append([]byte(nil), m.Header...), Data: append([]byte(nil), m.Data...),
	}
}

// Resend publishes a result of Msg.Clone, for the same recipients as the original.
func (a *Account) Resend(m Msg) { a.send(nil, m.Subject, "", m) }
