package fleet

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/test/wait"
)

// users has the grants of the manual, and a user who may not renew leases.
var users = embedded.WithConfig(`no_auth_user: admin
authorization { users: [{user: admin, password: pw},
	{user: a, password: pw, kv: [{bucket: B, allow: [read]}, {bucket: R, keys: "a.>", allow: [write]}]},
	{user: leaseless, password: pw, permissions: {publish: {deny: "$JS.API.CLEAT.LEASE.RENEW.>"}}}]}`)

func (s *site) login(user string) kvclient.Client { return s.connect(nats.UserInfo(user, "pw")) }

func watching(host string) Export {
	return Export{Host: host, Path: "/file", Bucket: "B", Keys: "app.>", Watching: true}
}

func (s *site) skipping(hosts ...string) *Rollout {
	r := s.rollout(hosts...)
	r.SkipOffline = true
	return r
}

// expireLeases ends all leases, as their TTL would after a crash or a partition.
func (s *site) expireLeases() {
	leases, err := s.Leases(s.ctx, "R")
	s.must(err)
	for _, l := range leases {
		_, err := s.RevokeLease(s.ctx, "R", l.ID)
		s.must(err)
	}
}

func TestStoppedExportIsOffline(t *testing.T) {
	s := newSite(t, users)
	s.put("app.a", "1")
	stop := s.followAs(s.login("a"), watching("a"), "bad")
	s.expect(s.rollout(), "a applied", cli.ExitOK)
	stop()
	if rows, err := s.skipping().Wait(s.ctx, 0); cli.ExitCode(err) != cli.ExitUnavailable || rows[0].State != Offline {
		t.Errorf("directly after a stop: %+v, %v", rows, err)
	}
	s.followAs(s.connect(), watching("b"), "never")
	s.expect(s.rollout(), "a offline, b applied", cli.ExitUnavailable)
	s.expect(s.skipping(), "a offline, b applied", cli.ExitOK)
	s.expect(s.skipping("a", "b", "c"), "a offline, b applied, c not reported", cli.ExitUnavailable)

	stop = s.followAs(s.login("a"), watching("a"), "bad")
	s.expect(s.rollout(), "a applied, b applied", cli.ExitOK)
	s.put("app.a", "bad")
	s.expect(s.rollout(), "a check failed, b applied", cli.ExitGeneral)
	stop()
	s.expect(s.skipping(), "a check failed, b applied", cli.ExitGeneral)
	s.put("app.a", "2")
	s.expect(s.skipping(), "a offline, b applied", cli.ExitOK)
}

func TestEveryCloneCounts(t *testing.T) {
	s := newSite(t)
	s.put("app.a", "1")
	s.followAs(s.connect(), watching("a"), "never")
	stop := s.follow(watching("a"))
	s.expect(s.rollout(), "a applied, a applied", cli.ExitOK)
	s.put("app.a", "bad")
	if _, err := s.rollout().Wait(s.ctx, wait.Timeout); cli.ExitCode(err) != cli.ExitGeneral {
		t.Errorf("a clone has failed, but: %v", err)
	}
	stop()
	s.expect(s.rollout(), "a applied", cli.ExitOK)

	// A process without a lease has only the permanent report.
	s.store(report{Export: Export{Host: "a", Path: "/file", Bucket: "B", Keys: "app.>"}, Outcome: Outcome{State: Pending}})
	s.expect(s.rollout(), "a pending, a applied", cli.ExitUnavailable)
}

func TestOldFailureBesideAnotherProcessWaitsForItsLease(t *testing.T) {
	process := func(id string, state State, stale bool) Row {
		return Row{Host: "a", State: state, Report: new("a.1"), Process: &id, Live: new(true), stale: stale}
	}
	for _, c := range []struct {
		other         State
		stale         bool
		waited, limit time.Duration
		final         bool
	}{
		{Applied, true, 0, time.Hour, false},
		{Applied, false, 0, time.Hour, true},
		{CheckFailed, true, 0, time.Hour, true},
		{Applied, true, 0, 0, true},
		{Applied, true, 2 * LeaseTTL, time.Hour, true},
	} {
		final, err := new(Rollout).verdict([]Row{process("1", CheckFailed, c.stale), process("2", c.other, true)}, c.waited, c.limit)
		if final != c.final || final && cli.ExitCode(err) != cli.ExitGeneral {
			t.Errorf("%+v: got %v, %v", c, final, err)
		}
	}
}

func TestRetryingHostFailsOnlyWhenTheTimeIsUp(t *testing.T) {
	r := Rollout{SkipOffline: true}
	dead := storedReport{report: report{Export: watching("a"), Outcome: Outcome{State: Retrying}}}
	rows := []Row{newRow(dead, awaited), {Host: "b", State: Applied}}
	if final, err := r.verdict(rows, 0, time.Hour); final {
		t.Errorf("the wait has ended early: %v", err)
	}
	if _, err := r.verdict(rows, time.Hour, time.Hour); cli.ExitCode(err) != cli.ExitGeneral {
		t.Errorf("got %v", err)
	}
}

func TestHostWithoutALeaseIsNeverOffline(t *testing.T) {
	s := newSite(t, users)
	s.put("app.a", "1")
	_, version, err := s.VersionedEntries(s.ctx, "B", "app.>", kvclient.WatchOptions{})
	s.must(err)
	var log []string
	r := StartReporter(s.login("leaseless"), "R", watching("a"), func(text string) { log = append(log, text) })
	r.Publish(Outcome{State: Applied, Version: version})
	s.expect(s.rollout(), "a applied", cli.ExitOK)
	r.Close()
	if row := s.expect(s.rollout(), "a applied", cli.ExitOK)[0]; !row.NoLease || row.Live != nil {
		t.Errorf("the row is %+v", row)
	}
	if len(log) != 1 || !strings.Contains(log[0], "warning: cannot get a lease") {
		t.Errorf("the log is %q", log)
	}
}

func TestRunningExportRestoresItsReports(t *testing.T) {
	s := newSite(t, users)
	s.put("app.a", "1")
	s.host("other")
	s.followAs(s.login("a"), watching("a"), "bad")
	row := s.expect(s.rollout(), "a applied, other applied", cli.ExitOK)[0]
	awaitPermanent := func() {
		wait.Within(t, checkInterval+wait.Timeout, "the permanent report", func() error {
			_, err := s.reports.Get(s.ctx, *row.Report)
			return err
		})
	}

	s.must(s.reports.Delete(s.ctx, *row.Report))
	s.must(s.reports.Delete(s.ctx, *row.Report+"-"+*row.Process))
	deleted := time.Now()
	if rows, err := s.rollout().Wait(s.ctx, 0); err == nil && len(rows) < 2 && time.Since(deleted) < renewInterval {
		t.Error("a wait has passed without a running host")
	}
	s.expect(s.rollout(), "a applied, other applied", cli.ExitOK)
	awaitPermanent()
	if testing.Short() { // Each loss takes seconds to notice.
		return
	}
	s.expireLeases()
	s.expect(s.rollout(), "a applied, other applied", cli.ExitOK)
	s.must(s.reports.Delete(s.ctx, *row.Report))
	awaitPermanent()
}

// A write that has timed out can arrive after later ones, if it was sent to another server.
func TestLateWriteDoesNotReplaceALaterReport(t *testing.T) {
	s := newSite(t, users)
	e := watching("a")
	s.store(report{Export: e}) // The host cannot read it, so its first write conflicts.
	sent, err := s.Conn.SubscribeSync("$KV.R.>")
	s.must(err)
	s.must(s.Conn.Flush())
	r := StartReporter(s.login("a"), "R", e, func(string) {})
	defer r.Close()
	for i := range 3 {
		r.Publish(Outcome{State: CheckFailed, Error: fmt.Sprint(i)})
		wait.True(t, "the live report", func() bool {
			rows, _ := s.rollout().Rows(s.ctx)
			return len(rows) == 1 && rows[0].Process != nil && rows[0].Error != nil && *rows[0].Error == fmt.Sprint(i)
		})
	}
	n, _, err := sent.Pending()
	s.must(err)
	if n < 6 {
		t.Fatalf("saw only %d writes", n)
	}
	for range n {
		m, err := sent.NextMsg(wait.Timeout)
		s.must(err)
		reply, err := s.Conn.RequestMsg(&nats.Msg{Subject: m.Subject, Header: m.Header, Data: m.Data}, wait.Timeout)
		s.must(err)
		if !strings.Contains(string(reply.Data), "wrong last sequence") {
			t.Fatalf("a late copy of %s got %s", m.Data, reply.Data)
		}
	}
}

// A 0.8 rollout accepts every value whose field "host" starts its key.
func TestLiveReportHasNoHostField(t *testing.T) {
	var released struct{ Host *string }
	value := report{Export: watching("a")}.live().encode()
	if err := json.Unmarshal(value, &released); err != nil || released.Host != nil {
		t.Errorf("%s: %v", value, err)
	}
}
