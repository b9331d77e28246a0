package operator

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/jwt/v2"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// Subjects of the system account. Those with a star are about one account.
const (
	updateSubject     = "$SYS.REQ.CLAIMS.UPDATE"
	updateOneSubject  = "$SYS.REQ.ACCOUNT.*.CLAIMS.UPDATE"
	updateOneSubject2 = "$SYS.ACCOUNT.*.CLAIMS.UPDATE" // as tools before NATS 2.1.5 name it
	lookupSubject     = "$SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP"
	listSubject       = "$SYS.REQ.CLAIMS.LIST"
	deleteSubject     = "$SYS.REQ.CLAIMS.DELETE"
	packSubject       = "$SYS.REQ.CLAIMS.PACK"
	syncSubject       = "$SYS.REQ.CLAIMS.SYNC" // between servers of this kind
)

const (
	// requestsMax is how many requests may wait; those beyond are refused.
	requestsMax = 1024
	// DefaultInterval is how often servers compare what they have.
	DefaultInterval = time.Minute
	// newcomers is how often a server looks whether there are others that it has not compared with.
	newcomers = time.Second
	// packMax is about how much one message between servers holds.
	packMax = 256 << 10
)

// ServiceOptions are what a Service works with.
type ServiceOptions struct {
	Broker   *broker.Broker
	Cluster  string        // the name of the cluster; empty if there is none
	Interval time.Duration // 0: DefaultInterval
	// Describe names this server in answers.
	Describe func() any
	// Mappings returns the mappings that the configuration adds to those of an account's JWT. It may be nil.
	Mappings func(account string, hasJetStream bool) []broker.Mapping
	// Renew judges the connections of an account again.
	Renew  func(account string)
	Logger *slog.Logger
}

// Service makes accounts count while the server runs: it takes the requests of nsc, keeps the servers of a cluster in
// step, and has connections, exports and imports follow every change.
type Service struct {
	o        ServiceOptions
	accounts *Accounts
	system   *broker.Account
	subs     []*broker.Sub
	queue    chan func()
	ctx      context.Context
	cancel   context.CancelFunc
	wg       sync.WaitGroup

	inbox   string // the subjects below it are answers to this server
	last    atomic.Uint64
	mu      sync.Mutex
	waiting map[string]chan string

	sharing struct {
		sync.Mutex
		missed string
		timer  *time.Timer // for when an approval ends
	}
}

// Serve begins to.
func Serve(accounts *Accounts, o ServiceOptions) *Service {
	if o.Interval <= 0 {
		o.Interval = DefaultInterval
	}
	s := &Service{
		o: o, accounts: accounts, system: o.Broker.System(), queue: make(chan func(), requestsMax),
		inbox: "_INBOX." + rand.Text(), waiting: make(map[string]chan string),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	accounts.mu.Lock()
	accounts.changed = s.changed
	accounts.mu.Unlock()
	s.subscribe()
	for _, name := range accounts.Names() {
		s.rename(name)
	}
	s.share()
	s.wg.Go(s.work)
	return s
}

// Close ends it. What was being done is done.
func (s *Service) Close() {
	s.cancel()
	for _, sub := range s.subs {
		sub.Close()
	}
	s.wg.Wait()
	s.sharing.Lock()
	defer s.sharing.Unlock()
	if s.sharing.timer != nil {
		s.sharing.timer.Stop()
	}
}

func (s *Service) subscribe() {
	full := s.accounts.o.Kind == Full
	on := func(subject, queue string, fn func(*broker.Msg)) {
		s.subs = append(s.subs, s.system.SubscribeWide(subject, queue, fn))
	}
	on(updateOneSubject, "", s.later(s.update))
	on(updateOneSubject2, "", s.later(s.update))
	if s.accounts.dir == nil {
		return
	}
	on(updateSubject, "", s.later(s.update))
	on(listSubject, "", s.later(s.list))
	on(deleteSubject, "", s.later(s.delete))
	on(s.inbox+".*", "", s.answered)
	s.accounts.mu.Lock()
	s.accounts.ask = s.ask
	s.accounts.mu.Unlock()
	if full {
		on(lookupSubject, "", s.tellOne) // At once: a client waits for it elsewhere.
		on(packSubject, "responder", s.later(s.pack))
		on(syncSubject, "", s.later(s.sync))
	}
}

// request is what somebody asks for.
type request struct {
	subject, reply string
	body           []byte
}

// later has requests done one after another, off the publisher's goroutine.
func (s *Service) later(do func(*request)) func(*broker.Msg) {
	return func(m *broker.Msg) {
		r := &request{subject: m.Subject, reply: m.Reply, body: append([]byte(nil), m.Data...)}
		select {
		case s.queue <- func() { do(r) }:
		default:
			s.respond(r, "", "", fmt.Errorf("too many pending requests; try again later"))
		}
	}
}

func (s *Service) work() {
	compare := time.NewTicker(s.o.Interval)
	defer compare.Stop()
	look := time.NewTicker(newcomers)
	defer look.Stop()
	met := 0
	for {
		select {
		case <-s.ctx.Done():
			return
		case do := <-s.queue:
			panics.Run(s.o.Logger, "account resolver request", do)
		case <-compare.C:
			if err := s.accounts.Rescan(); err != nil {
				s.o.Logger.Error("Failed to rescan the resolver directory", "error", err)
			}
			s.compare()
			s.share() // Accounts that were not to be found may be now.
		case <-look.C:
			there := s.system.Servers(syncSubject)
			if there > met {
				s.compare()
			}
			met = there
		}
	}
}

// status and failure are the answers that nsc reads.
type status struct {
	Account string `json:"account,omitempty"`
	Code    int    `json:"code,omitempty"`
	Message string `json:"message,omitempty"`
}

type failure struct {
	Account     string `json:"account,omitempty"`
	Code        int    `json:"code"`
	Description string `json:"description,omitempty"`
}

type answer struct {
	Server any      `json:"server"`
	Data   any      `json:"data,omitempty"`
	Error  *failure `json:"error,omitempty"`
}

func (s *Service) respond(r *request, account, message string, err error) {
	a := answer{Server: s.o.Describe()}
	if err != nil {
		if message != "" {
			err = fmt.Errorf("%s - %w", message, err)
		}
		s.o.Logger.Error("Refused an account request", "account", account, "error", err)
		a.Error = &failure{Account: account, Code: http.StatusInternalServerError, Description: err.Error()}
	} else {
		s.o.Logger.Debug("Completed an account request", "account", account, "result", message)
		a.Data = status{Account: account, Code: http.StatusOK, Message: message}
	}
	s.send(r.reply, a)
}

func (s *Service) send(reply string, a answer) {
	if reply == "" {
		return
	}
	b, err := json.Marshal(a)
	if err != nil {
		s.o.Logger.Error("Failed to encode the reply to an account request", "error", err)
		return
	}
	s.system.Publish(nil, reply, "", nil, b)
}

// update takes a JWT that was pushed. Servers that do not keep all accounts take those that they know.
func (s *Service) update(r *request) {
	const failed = "jwt update resulted in error"
	token := strings.TrimSpace(string(r.body))
	name := ""
	if t := strings.Split(r.subject, "."); len(t) == 6 {
		name = t[3]
	} else if len(t) == 5 {
		name = t[2]
	}
	claims, err := s.accounts.judge(name, token)
	if err != nil {
		s.respond(r, name, failed, err)
		return
	}
	name = claims.Subject
	if s.accounts.o.Kind != Full && s.accounts.Known(name) == nil {
		s.respond(r, name, "jwt update skipped", nil)
		return
	}
	if err := s.accounts.accept(name, claims, &file{token: token, at: time.Now()}, true); err != nil {
		s.respond(r, name, failed, err)
		return
	}
	s.respond(r, name, "jwt updated", nil)
}

func (s *Service) list(r *request) {
	s.send(r.reply, answer{Server: s.o.Describe(), Data: s.accounts.Names()})
}

func (s *Service) delete(r *request) {
	n, err := s.accounts.Delete(strings.TrimSpace(string(r.body)))
	message := fmt.Sprintf("deleted %d accounts", n)
	if err != nil && n == 0 {
		message = "delete accounts request failed"
	}
	s.respond(r, "", message, err)
}

// tellOne answers with an account's JWT, or with nothing.
func (s *Service) tellOne(m *broker.Msg) {
	var token []byte
	if a := s.accounts.Known(strings.Split(m.Subject, ".")[3]); a != nil {
		token = []byte(a.Token)
	}
	m.Respond(nil, token)
}

// pack answers with all JWTs, one message each, and an empty one at the end.
func (s *Service) pack(r *request) {
	if r.reply == "" {
		return
	}
	for _, name := range s.accounts.Names() {
		if a := s.accounts.Known(name); a != nil {
			s.system.Publish(nil, r.reply, "", nil, []byte(name+"|"+a.Token))
		}
	}
	s.system.Publish(nil, r.reply, "", nil, nil)
}

// ask asks the other servers for an account's JWT.
func (s *Service) ask(account string) string {
	key := strconv.FormatUint(s.last.Add(1), 36)
	answers := make(chan string, 64)
	s.mu.Lock()
	s.waiting[key] = answers
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		delete(s.waiting, key)
		s.mu.Unlock()
	}()
	late := time.NewTimer(s.accounts.o.Timeout)
	defer late.Stop()
	subject := strings.Replace(lookupSubject, "*", account, 1)
	for range s.system.Publish(nil, subject, s.inbox+"."+key, nil, nil) {
		select {
		case token := <-answers:
			if token != "" {
				return token
			}
		case <-late.C:
			return ""
		case <-s.ctx.Done():
			return ""
		}
	}
	return ""
}

// answered takes what others tell this server: JWTs that it asked for, or all that they have.
func (s *Service) answered(m *broker.Msg) {
	key := strings.TrimPrefix(m.Subject, s.inbox+".")
	if key == "all" {
		text := string(m.Data)
		select {
		case s.queue <- func() { s.merge(text) }:
		default: // It is announced again.
		}
		return
	}
	s.mu.Lock()
	answers := s.waiting[key]
	s.mu.Unlock()
	select {
	case answers <- string(m.Data):
	default:
	}
}

// compare asks the others for what they have, unless it is the same.
func (s *Service) compare() {
	if s.accounts.o.Kind == Full && s.system.Far(syncSubject) {
		sum := s.accounts.digest()
		s.system.Publish(nil, syncSubject, s.inbox+".all", nil, sum[:])
	}
}

// sync tells another server all that this one has, if that differs:
//
//	account|A or D|accepted at|JWT
//
// with A for an account and D for the request that deleted it.
func (s *Service) sync(r *request) {
	sum := s.accounts.digest()
	if r.reply == "" || strings.HasPrefix(r.reply, s.inbox) || string(r.body) == string(sum[:]) {
		return
	}
	var b []byte
	s.accounts.each(func(name string, f *file) {
		kind := byte('A')
		if f.deleted {
			kind = 'D'
		}
		b = append(append(b, name...), '|', kind, '|')
		b = append(append(strconv.AppendInt(b, f.at.UnixNano(), 10), '|'), f.token...)
		b = append(b, '\n')
		if len(b) > packMax {
			s.system.Publish(nil, r.reply, "", nil, b)
			b = nil
		}
	})
	if len(b) > 0 {
		s.system.Publish(nil, r.reply, "", nil, b)
	}
}

func (s *Service) merge(text string) {
	for line := range strings.Lines(text) {
		part := strings.Split(strings.TrimSpace(line), "|")
		if len(part) != 4 {
			continue
		}
		at, err := strconv.ParseInt(part[2], 10, 64)
		if err == nil {
			err = s.accounts.merge(part[0], &file{token: part[3], deleted: part[1] == "D", at: time.Unix(0, at)})
		}
		if err != nil {
			s.o.Logger.Error("Ignoring an invalid account from another server", "account", part[0], "error", err)
		}
	}
}

// changed has the rest of the server take up an account that has come, changed or gone.
func (s *Service) changed(account string) {
	s.rename(account)
	s.share()
	s.o.Renew(account)
}

// rename has subjects of the account lead where its JWT says, and traces of messages as well.
func (s *Service) rename(account string) {
	var all []broker.Mapping
	var trace jwt.MsgTrace
	if a := s.accounts.Known(account); a != nil {
		if all = mappings(a.Claims); s.o.Mappings != nil {
			all = append(all, s.o.Mappings(account, a.Claims.Limits.IsJSEnabled())...)
		}
		all = broker.MappingsIn(s.o.Cluster, all)
		if a.Claims.Trace != nil {
			trace = *a.Claims.Trace
		}
	}
	if len(all) == 0 && trace.Destination == "" && s.o.Broker.Lookup(account) == nil {
		return
	}
	if err := s.o.Broker.Account(account).Map(all); err != nil { // The mappings were validated with the JWT.
		s.o.Logger.Error("Failed to update account mappings; the previous mappings remain in effect", "account", account, "error", err)
	}
	s.o.Broker.Account(account).TraceTo(string(trace.Destination), cmp.Or(trace.Sampling, 100))
}

// share has exports and imports be those of the present accounts, now and when an approval ends.
func (s *Service) share() {
	s.sharing.Lock()
	defer s.sharing.Unlock()
	if s.ctx.Err() != nil {
		return
	}
	all, until, errs, unknown := s.accounts.Sharing()
	if err := s.o.Broker.Share(all); err != nil {
		s.o.Logger.Error("Failed to update exports and imports; the previous ones remain in effect", "error", err)
	}
	missed := ""
	for _, err := range errs {
		if text := err.Error(); !strings.Contains(s.sharing.missed, text) {
			s.o.Logger.Warn("Import is inactive", "error", text)
		}
		missed += err.Error() + "\n"
	}
	s.sharing.missed = missed
	for _, name := range unknown {
		select {
		case s.queue <- func() { s.accounts.Find(name) }: // If it is found this is called again.
		default:
		}
	}
	if s.sharing.timer != nil {
		s.sharing.timer.Stop()
	}
	if !until.IsZero() {
		s.sharing.timer = time.AfterFunc(time.Until(until), s.share)
	}
}
