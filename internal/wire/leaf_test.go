package wire

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestNextLeaf(t *testing.T) {
	for line, want := range map[string]string{
		"LS+ a.>\r\n":                                "6 a.>  ",
		"ls+ a workers 3\r\n":                        "6 a workers ",
		"LS- a workers\r\n":                          "7 a workers ",
		"LMSG a 2\r\nhi\r\n":                         "8 a   [] hi",
		"LMSG a r 2\r\nhi\r\n":                       "8 a  r [] hi",
		"LMSG a | q1 q2 2\r\nhi\r\n":                 "8 a   [q1 q2] hi",
		"LMSG a + r q 0\r\n\r\n":                     "8 a  r [q] ",
		"HMSG a r 12 14\r\nNATS/1.0\r\n\r\nhi\r\n":   "8 a  r [] NATS/1.0\r\n\r\n|hi",
		"HMSG a + r q 12 12\r\nNATS/1.0\r\n\r\n\r\n": "8 a  r [q] NATS/1.0\r\n\r\n|",
		"PING\r\n":                                   "4",
		"INFO {\"a\":1} \r\n":                        "2 {\"a\":1}",
		"-ERR 'no'\r\n":                              "3 'no'",
		"LMSG a x r 2\r\nhi\r\n":                     ErrArguments.Error(),
		"LMSG a 9\r\n123456789":                      "needs 21",
		"LMSG a 99\r\n":                              ErrPayload.Error(),
		"LMSG a 2\r\nhi..":                           ErrUnknownOperation.Error(),
		"HMSG a 9 4\r\n":                             ErrArguments.Error(),
		"LS+ a q\r\n":                                ErrArguments.Error(),
		"SUB a 1\r\n":                                ErrUnknownOperation.Error(),
		"LS+ a":                                      "needs 6",
	} {
		var op LeafOp
		n, need, err := NextLeaf([]byte(line), 20, &op)
		var got string
		switch {
		case err != nil:
			got = err.Error()
		case n == 0:
			got = fmt.Sprint("needs ", need)
		case op.Kind == LeafMsg:
			got = fmt.Sprintf("%d %s %s %s %s ", op.Kind, op.Subject, op.Queue, op.Reply, op.Queues)
			if op.Header != nil {
				got += string(op.Header) + "|"
			}
			got += string(op.Data)
		case op.Kind == LeafSub || op.Kind == LeafUnsub:
			got = fmt.Sprintf("%d %s %s %s", op.Kind, op.Subject, op.Queue, op.Reply)
		default:
			got = strings.TrimSpace(fmt.Sprintf("%d %s", op.Kind, op.Data))
		}
		if got != want {
			t.Errorf("%q: %q, want %q", line, got, want)
		}
	}
}

// What is appended is read back as it was.
func TestLeafMessages(t *testing.T) {
	for _, queues := range [][]string{nil, {"q"}, {"q", "r"}} {
		for _, reply := range []string{"", "_INBOX.1"} {
			for _, hdr := range []string{"", "NATS/1.0\r\n\r\n"} {
				line := AppendLeafMsg(nil, "a.b", reply, queues, []byte(hdr), []byte("data"))
				if bound := LeafMsgSizeMax("a.b", reply, queues, []byte(hdr), []byte("data")); len(line) > bound {
					t.Errorf("%q is longer than %d", line, bound)
				}
				var op LeafOp
				n, _, err := NextLeaf(line, 100, &op)
				if n != len(line) || err != nil || string(op.Subject) != "a.b" || string(op.Reply) != reply || string(op.Header) != hdr ||
					string(op.Data) != "data" || len(op.Queues) != len(queues) {
					t.Errorf("%q: %d %v %+v", line, n, err, op)
				}
			}
		}
	}
}

func TestDelivered(t *testing.T) {
	ack := "$JS.ACK.S@x.c@y.1.5.5.1797723902919723856.0"
	if reply, subj := SplitDelivered(JoinDelivered(ack, "$KV.b.k@v")); reply != ack || subj != "$KV.b.k@v" {
		t.Errorf("%q %q", reply, subj)
	}
	for _, plain := range []string{ack, "_INBOX.a@b", ""} {
		if reply, subj := SplitDelivered(plain); reply != plain || subj != "" {
			t.Errorf("%q became %q and %q", plain, reply, subj)
		}
	}
}

func FuzzNextLeaf(f *testing.F) {
	f.Add([]byte("HMSG a + r q 12 14\r\nNATS/1.0\r\n\r\nhi\r\n"))
	f.Add([]byte("LS+ a q 1\r\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var op LeafOp
		n, need, err := NextLeaf(b, 1<<20, &op)
		if err == nil && n == 0 && need <= len(b) || n > len(b) {
			t.Errorf("took %d of %d, needs %d, %v", n, len(b), need, err)
		}
		if errors.Is(err, ErrArguments) && n > len(b) {
			t.Error("took more than there is")
		}
	})
}

func TestLeafSubjectKeepsUnicodeSpaces(t *testing.T) {
	const subject = "a\u00a0b\u3000c"
	for _, line := range [][]byte{
		AppendLeafInterest(nil, subject, "", true),
		AppendLeafMsg(nil, subject, "", nil, nil, []byte("v")),
		AppendLeafMsg(nil, subject, "reply", []string{"p", "q", "r"}, nil, []byte("v")),
	} {
		var op LeafOp
		if n, _, err := NextLeaf(line, 100, &op); n != len(line) || string(op.Subject) != subject {
			t.Errorf("%q has the subject %q: %v", line, op.Subject, err)
		}
	}
}
