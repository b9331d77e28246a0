package wire

import (
	"bytes"
	"errors"
	"strconv"
	"strings"
)

// A leaf connection joins two servers of different clusters. It uses the client protocol, but both ends send these
// operations instead of PUB, SUB, UNSUB and MSG:
//
//	LS+ subject [queue weight]                 the sender has interest in the subject
//	LS- subject [queue]                        that interest has ended
//	LMSG subject [reply] size                  a message
//	HMSG subject [reply] header-size size      a message with headers
//	LMSG subject + reply queue... size         a message that also goes to one member of each queue group
//	LMSG subject | queue... size               the same without a reply subject

// LeafOp is one operation of a leaf connection. Its slices alias the buffer that was passed to NextLeaf.
type LeafOp struct {
	Kind    LeafKind
	Subject []byte
	Queue   []byte   // LeafSub, LeafUnsub
	Reply   []byte   // LeafMsg
	Queues  [][]byte // LeafMsg
	Header  []byte   // LeafMsg: the header block, nil if there is none
	Data    []byte   // LeafMsg: the payload. LeafConnect, LeafInfo: the JSON. LeafErr: the text
}

// LeafKind says which operation a LeafOp is.
type LeafKind uint8

// The operations of a leaf connection.
const (
	LeafOK LeafKind = iota
	LeafConnect
	LeafInfo
	LeafErr
	LeafPing
	LeafPong
	LeafSub
	LeafUnsub
	LeafMsg
)

// LeafLineMax bounds a protocol line. It must fit a CONNECT with a JWT, and an INFO with a cluster's addresses.
const LeafLineMax = 1 << 20

var leafWords = []struct {
	word string
	kind LeafKind
}{
	{"LMSG", LeafMsg}, {"HMSG", LeafMsg}, {"LS+", LeafSub}, {"LS-", LeafUnsub}, {"PING", LeafPing}, {"PONG", LeafPong},
	{"INFO", LeafInfo}, {"CONNECT", LeafConnect}, {"-ERR", LeafErr}, {"+OK", LeafOK},
}

// NextLeaf reads the operation at the start of buf into op, as Limits.Next does for clients. payloadMax bounds header and
// payload together.
func NextLeaf(buf []byte, payloadMax int, op *LeafOp) (n, need int, err error) {
	end := bytes.IndexByte(buf, '\n')
	if end < 0 {
		if len(buf) > LeafLineMax {
			return 0, 0, ErrControlLine
		}
		return 0, len(buf) + 1, nil
	}
	word, arg, _ := bytes.Cut(bytes.TrimRight(buf[:end], "\r"), []byte(" "))
	*op = LeafOp{Queues: op.Queues[:0]}
	known := false
	for _, w := range leafWords {
		if known = len(word) == len(w.word) && strings.EqualFold(string(word), w.word); known {
			op.Kind = w.kind
			break
		}
	}
	line := end + 1
	switch {
	case !known:
		return 0, 0, ErrUnknownOperation
	case op.Kind == LeafMsg:
		return op.message(buf, arg, line, word[0]|0x20 == 'h', payloadMax)
	case op.Kind == LeafSub || op.Kind == LeafUnsub:
		err = op.interest(splitAll(arg))
	default:
		op.Data = bytes.TrimSpace(arg)
	}
	return line, 0, err
}

// splitAll is split for any number of arguments. Other Unicode spaces are valid in a subject.
func splitAll(arg []byte) [][]byte {
	return bytes.FieldsFunc(arg, func(r rune) bool { return r == ' ' || r == '\t' || r == '\r' })
}

func (op *LeafOp) interest(args [][]byte) error {
	switch {
	case len(args) == 1:
	case len(args) == 2 && op.Kind == LeafUnsub, len(args) == 3 && op.Kind == LeafSub:
		op.Queue = args[1]
	default:
		return ErrArguments
	}
	op.Subject = args[0]
	return nil
}

func (op *LeafOp) message(buf, arg []byte, line int, headed bool, payloadMax int) (n, need int, err error) {
	var few [argsMax][]byte
	args := few[:split(arg, &few)]
	if len(args) == argsMax { // There may be more.
		args = splitAll(arg)
	}
	sizes := 1
	if headed {
		sizes = 2
	}
	if len(args) < 1+sizes {
		return 0, 0, ErrArguments
	}
	total, header := size(args[len(args)-1]), 0
	if headed {
		header = size(args[len(args)-2])
	}
	names := args[1 : len(args)-sizes]
	switch {
	case total < 0 || header < 0 || header > total:
		return 0, 0, ErrArguments
	case total > payloadMax:
		return 0, 0, ErrPayload
	case len(names) == 0:
	case len(names) == 1:
		op.Reply = names[0]
	case string(names[0]) == "+":
		op.Reply, op.Queues = names[1], append(op.Queues, names[2:]...)
	case string(names[0]) == "|":
		op.Queues = append(op.Queues, names[1:]...)
	default:
		return 0, 0, ErrArguments
	}
	op.Subject = args[0]
	end := line + total
	if len(buf) < end+2 {
		return 0, end + 2, nil
	}
	if buf[end] != '\r' || buf[end+1] != '\n' {
		return 0, 0, ErrUnknownOperation
	}
	if header > 0 {
		op.Header = buf[line : line+header]
	}
	op.Data = buf[line+header : end]
	return end + 2, 0, nil
}

// LeafMsgSizeMax returns an upper bound on the bytes that AppendLeafMsg appends.
func LeafMsgSizeMax(subject, reply string, queues []string, hdr, data []byte) int {
	n := msgOverhead + len(subject) + len(reply) + len(hdr) + len(data)
	for _, q := range queues {
		n += len(q) + 1
	}
	return n
}

// AppendLeafMsg appends a message for the remote end of a leaf connection.
func AppendLeafMsg(dst []byte, subject, reply string, queues []string, hdr, data []byte) []byte {
	dst = append(AppendLeafMsgHead(dst, subject, reply, queues, hdr, len(data)), data...)
	return append(dst, "\r\n"...)
}

// AppendLeafMsgHead appends what precedes the data of such a message, which has the given size.
func AppendLeafMsgHead(dst []byte, subject, reply string, queues []string, hdr []byte, size int) []byte {
	if len(hdr) > 0 {
		dst = append(dst, "HMSG "...)
	} else {
		dst = append(dst, "LMSG "...)
	}
	dst = append(append(dst, subject...), ' ')
	if len(queues) > 0 {
		mark := "+ "
		if reply == "" {
			mark = "| "
		}
		dst = append(dst, mark...)
	}
	if reply != "" {
		dst = append(append(dst, reply...), ' ')
	}
	for _, q := range queues {
		dst = append(append(dst, q...), ' ')
	}
	if len(hdr) > 0 {
		dst = strconv.AppendInt(dst, int64(len(hdr)), 10)
		dst = append(dst, ' ')
	}
	dst = strconv.AppendInt(dst, int64(len(hdr)+size), 10)
	dst = append(dst, "\r\n"...)
	return append(dst, hdr...)
}

// AppendLeafInterest appends an LS+ or LS- operation.
func AppendLeafInterest(dst []byte, subject, queue string, on bool) []byte {
	if on {
		dst = append(dst, "LS+ "...)
	} else {
		dst = append(dst, "LS- "...)
	}
	dst = append(dst, subject...)
	if queue != "" {
		dst = append(append(dst, ' '), queue...)
		if on {
			dst = append(dst, " 1"...)
		}
	}
	return append(dst, "\r\n"...)
}

// LeafInfoJSON is the JSON of INFO on a leaf connection.
type LeafInfoJSON struct {
	ServerID      string        `json:"server_id"`
	ServerName    string        `json:"server_name"`
	Version       string        `json:"version"`
	Proto         int           `json:"proto"`
	GitCommit     string        `json:"git_commit,omitempty"`
	Go            string        `json:"go"`
	Host          string        `json:"host"`
	Port          int           `json:"port"`
	Headers       bool          `json:"headers"`
	AuthRequired  bool          `json:"auth_required,omitempty"`
	TLSRequired   bool          `json:"tls_required,omitempty"`
	TLSVerify     bool          `json:"tls_verify,omitempty"`
	MaxPayload    int64         `json:"max_payload"`
	JetStream     bool          `json:"jetstream,omitempty"`
	ClientID      uint64        `json:"client_id,omitempty"`
	Nonce         string        `json:"nonce,omitempty"`
	Cluster       string        `json:"cluster,omitempty"`
	Domain        string        `json:"domain,omitempty"`
	ConnectURLs   []string      `json:"connect_urls,omitempty"` // only the client port sends it, so it reveals a wrong port
	LeafURLs      []string      `json:"leafnode_urls,omitempty"`
	InfoOnConnect bool          `json:"info_on_connect,omitempty"` // CONNECT will be answered by another INFO
	ConnectInfo   bool          `json:"connect_info,omitempty"`    // this INFO is that answer
	RemoteAccount string        `json:"remote_account,omitempty"`
	SystemAccount bool          `json:"acc_is_sys,omitempty"`
	Compression   string        `json:"compression,omitempty"`       // only nats-server sends it
	ChecksKeys    bool          `json:"cleat_checks_keys,omitempty"` // see LeafConnectJSON
	ChecksLocks   bool          `json:"cleat_checks_locks,omitempty"`
	ChecksIncr    bool          `json:"cleat_checks_incr,omitempty"`
	Content       bool          `json:"cleat_content,omitempty"` // likewise
	HeaderSlack   bool          `json:"cleat_header_slack,omitempty"`
	APILevel      int           `json:"api_lvl,omitempty"`
	Import        *LeafSubjects `json:"import,omitempty"` // the subjects that the dialing server may receive
	Export        *LeafSubjects `json:"export,omitempty"` // the subjects that it may send
	LameDuck      bool          `json:"ldm,omitempty"`
}

// LeafSubjects holds an allow list and a deny list. An empty allow list allows all subjects.
type LeafSubjects struct {
	Allow []string `json:"allow,omitempty"`
	Deny  []string `json:"deny,omitempty"`
}

// LeafConnectJSON is the JSON of CONNECT on a leaf connection.
type LeafConnectJSON struct {
	Version       string   `json:"version,omitempty"`
	NKey          string   `json:"nkey,omitempty"`
	JWT           string   `json:"jwt,omitempty"`
	Sig           string   `json:"sig,omitempty"`
	User          string   `json:"user,omitempty"`
	Pass          string   `json:"pass,omitempty"`
	Token         string   `json:"auth_token,omitempty"`
	ServerID      string   `json:"server_id,omitempty"`
	Domain        string   `json:"domain,omitempty"`
	Name          string   `json:"name,omitempty"`
	Hub           bool     `json:"is_hub,omitempty"`
	Cluster       string   `json:"cluster,omitempty"`
	Headers       bool     `json:"headers,omitempty"`
	JetStream     bool     `json:"jetstream,omitempty"`
	DenyPub       []string `json:"deny_pub,omitempty"` // the subjects that the dialing server does not want to receive
	Isolate       bool     `json:"isolate,omitempty"`
	RemoteAccount string   `json:"remote_account,omitempty"` // the account on the dialing server
	Protocol      int      `json:"protocol,omitempty"`
	Lang          string   `json:"lang,omitempty"`               // only clients send it, so it reveals a client on the wrong port
	Gateway       string   `json:"gateway,omitempty"`            // only gateways send it, so it reveals a gateway on the wrong port
	Compression   string   `json:"compress_mode,omitempty"`      // only nats-server sends it
	ChecksKeys    bool     `json:"cleat_checks_keys,omitempty"`  // the sender authorizes the keys in its users' $JS.API.CLEAT requests
	ChecksLocks   bool     `json:"cleat_checks_locks,omitempty"` // that includes the lock requests
	ChecksIncr    bool     `json:"cleat_checks_incr,omitempty"`  // and increments, even without a domain
	Content       bool     `json:"cleat_content,omitempty"`      // the sender reports which messages may carry a bucket's data
	HeaderSlack   bool     `json:"cleat_header_slack,omitempty"` // the sender lets the headers of a stored message exceed max_payload
}

// ackPrefix begins the reply subject of a message that a consumer delivers.
const ackPrefix = "$JS.ACK."

// A message that a consumer delivers has two subjects: it is routed on the consumer's deliver subject, but the client
// sees the subject under which it was stored. On a leaf connection, the stored subject is appended to the reply subject
// after an @.

// JoinDelivered appends an @ and a message's stored subject to the reply subject of a consumer's delivery, for sending
// over a leaf connection. Other reply subjects are returned unchanged.
func JoinDelivered(reply, subject string) string {
	if !strings.HasPrefix(reply, ackPrefix) {
		return reply
	}
	return reply + "@" + subject
}

// SplitDelivered reverses JoinDelivered. subject is empty if no stored subject was appended. Stream and consumer names
// may contain an @, so the separator is the first @ after the eighth dot of the ack subject.
func SplitDelivered(joined string) (reply, subject string) {
	if !strings.HasPrefix(joined, ackPrefix) {
		return joined, ""
	}
	dots := 0
	for i := range len(joined) {
		switch {
		case joined[i] == '.':
			dots++
		case joined[i] == '@' && dots >= 8:
			return joined[:i], joined[i+1:]
		}
	}
	return joined, ""
}

// ErrNotLeaf is returned for invalid JSON on a leaf connection.
var ErrNotLeaf = errors.New("invalid JSON on a leaf node connection")
