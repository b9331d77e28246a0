package repair

import (
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cockroachdb/pebble/v2/vfs"
)

const dir, name = "/data/damaged", "g1-r1"

// marks are the record files of earlier releases, in their order of precedence.
var marks = []struct {
	ending string
	state  State
}{{".lost", Lost}, {".tie", Diverged}, {".suspect", Suspect}, {".frozen", Frozen}, {".blind", LogOnly}}

// asReleased is the state that an earlier release finds on a disk.
func asReleased(disk vfs.FS) State {
	files, _ := disk.List(dir)
	for _, m := range marks {
		if slices.Contains(files, name+m.ending) {
			return m.state
		}
	}
	return Sound
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func load(t *testing.T, disk vfs.FS) *Records {
	t.Helper()
	rs := NewRecords(disk, dir)
	must(t, rs.Load())
	return rs
}

// Every set of files that an earlier release can leave is merged into one record, which that release reads as the same
// state.
func TestMarksBecomeOneRecord(t *testing.T) {
	for set := 1; set < 1<<len(marks); set++ {
		disk, want := simfs.New(1, simfs.Strict), Sound
		must(t, durable.MakeDir(disk, dir))
		for i, m := range marks {
			if set>>i&1 == 0 {
				continue
			}
			must(t, durable.Replace(disk, dir+"/"+name+m.ending, ".new", []byte("{}\n")))
			want = Lost
			if set == 1<<i {
				want = m.state
			}
		}
		rs := load(t, disk)
		if got := rs.Get(name); got != (Record{want, "{}"}) {
			t.Errorf("marks %05b are read as %v, want %s", set, got, want)
		}
		must(t, rs.Merge())
		disk = disk.CrashClone(simfs.Nothing, 1)
		if files, _ := disk.List(dir); len(files) != 1 || asReleased(disk) != want || load(t, disk).Get(name).State != want {
			t.Errorf("marks %05b have become %v, want %s", set, files, want)
		}
	}
}

// If a record's content is unreadable, its state still applies and the server starts.
func TestUnreadableRecordCounts(t *testing.T) {
	for _, m := range marks {
		disk, want := simfs.New(1, simfs.Strict), m.state
		rs := load(t, disk)
		must(t, rs.Write(name, Record{m.state, "{}"}))
		must(t, disk.BreakSector(rs.Path(name, m.state), 0))
		if want == Frozen {
			want = Lost
		}
		if got := load(t, disk).Get(name); got.State != want {
			t.Errorf("%s is read as %v", m.ending, got)
		}
	}
}

func TestLostRecordStaysLost(t *testing.T) {
	disk := simfs.New(1, simfs.Strict)
	rs := load(t, disk)
	must(t, rs.Write(name, Record{State: Lost}))
	must(t, rs.Write(name, Record{State: Diverged}))
	if got := asReleased(disk); got != Lost {
		t.Error(got)
	}
}
