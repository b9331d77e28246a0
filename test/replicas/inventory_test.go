package replicas

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// Scripts that prepare the bucket or object store $B.
const (
	three       = "cleat kv add $B --replicas 3;"
	one         = "cleat kv add $B --replicas 1;"
	raised      = "cleat kv add $B;"
	objects     = "nats object add $B;"
	oldBucket   = "nats -s $OLD kv add $B; nats -s $OLD kv put $B k v;"
	oldObjects  = "nats -s $OLD object add $B; echo v | nats -s $OLD object put $B --name k --no-progress;"
	natsBackup  = "nats stream backup KV_$B $B --no-progress; nats kv del $B --force;"
	kvBackup    = "cleat kv backup $B $B; nats kv del $B --force;"
	fullBackup  = "cleat backup create $B --bucket $B; nats kv del $B --force;"
	oldBackup   = oldBucket + "nats -s $OLD stream backup KV_$B $B --no-progress;"
	natsRestore = "nats stream restore $B --no-progress"
	adopt       = "cleat adopt switch $B --force --from $OLD"
	mirror      = "cleat kv add origin$B; cleat kv add $B --mirror origin$B;"
)

// inventory lists every way to create or change a bucket or an object store on three servers. A row runs its script, and
// then its program. The stream has the prefix and a name of its own.
var inventory = []struct {
	way          string
	prefix       string
	script       string
	program      program
	has, reports int
}{
	{"nats.go creates", "KV_", "", goCreate, 3, 1},
	{"nats.go creates with two", "KV_", "", goDeclare(2), 2, 2},
	{"nats.go declares", "KV_", "", goDeclare(0), 3, 1},
	{"nats.go declares an operator's three", "KV_", three, goDeclare(0), 3, 3},
	{"nats.go declares an operator's one", "KV_", one, goDeclare(0), 1, 1},
	{"nats.go declares after an operator's raise", "KV_", one + "cleat kv edit $B --replicas 3", goDeclare(1), 3, 1},
	{"nats.go lowers to two", "KV_", three, goDeclare(2), 2, 2},
	{"nats.go asks for the three that it has", "KV_", raised, goDeclare(3), 3, 3},
	{"nats.go declares an object store twice", "OBJ_", "", goObjects, 3, 1},
	{"nats.go declares an object store of three", "OBJ_", "nats object add $B --replicas 3", goObjects, 3, 3},
	{"the legacy nats.go creates twice", "KV_", "", goLegacy, 3, 1},
	{"nats-py creates twice", "KV_", "py bucket $B; py bucket $B", nil, 3, 1},
	{"nats-py updates", "KV_", three + "py update $B", nil, 3, 3},
	{"nats-py creates an object store twice", "OBJ_", "py objects $B; py objects $B", nil, 3, 1},
	{"nats.js creates twice", "KV_", "js bucket $B; js bucket $B", nil, 3, 1},
	{"nats.js updates", "KV_", three + "js update $B", nil, 3, 3},
	{"nats.js creates an object store twice", "OBJ_", "js objects $B; js objects $B", nil, 3, 1},
	{"a create with one, as from Java and C", "KV_", "", request("CREATE", `"num_replicas":1`), 3, 1},
	{"a create with zero, as from Rust", "KV_", "", request("CREATE", `"num_replicas":0`), 3, 1},
	{"an update with zero", "KV_", three, request("UPDATE", `"num_replicas":0`), 3, 3},
	{"a pedantic create", "KV_", "", request("CREATE", `"pedantic":true`), 3, 1},

	{"our Python package creates", "KV_", "py package $B", nil, 3, 1},
	{"our Python package creates with one", "KV_", "py package-one $B", nil, 1, 1},
	{"our JavaScript package creates", "KV_", "js package $B", nil, 3, 1},
	{"our JavaScript package creates with one", "KV_", "js package-one $B", nil, 1, 1},

	{"nats kv add", "KV_", "nats kv add $B --replicas 1", nil, 3, 1},
	{"nats kv edit", "KV_", three + "nats kv edit $B --replicas 1", nil, 3, 3},
	{"nats kv edit raises", "KV_", one + "nats kv edit $B --replicas 3", nil, 3, 3},
	{"nats object add", "OBJ_", objects, nil, 3, 1},
	{"nats object seal", "OBJ_", objects + "nats object seal $B --force", nil, 3, 1},
	{"nats lowers an object store", "OBJ_", objects + "nats stream edit OBJ_$B --replicas 1 --metadata cleat.replicas_asked= --force", nil, 1, 1},
	{"nats stream add", "", "nats stream add $B --subjects $B --defaults", nil, 1, 1},
	{"nats lowers a plain stream", "", "nats stream add $B --subjects $B --replicas 3 --defaults; nats stream edit $B --replicas 1 --force", nil, 1, 1},

	{"kv add", "KV_", raised, nil, 3, 1},
	{"kv add --replicas 1", "KV_", one, nil, 1, 1},
	{"kv add with a size limit", "KV_", "cleat kv add $B --max-bucket-size 1MB", nil, 3, 1},
	{"kv add in memory", "KV_", "cleat kv add $B --storage memory", nil, 3, 1},
	{"kv add with a placement for one server", "KV_", "cleat kv add $B --tags n1", nil, 1, 1},
	{"kv add of a mirror", "KV_", mirror, nil, 3, 1},
	{"kv edit of another setting", "KV_", raised + "cleat kv edit $B --history 2", nil, 3, 1},
	{"kv edit --replicas 1 of a default", "KV_", raised + "cleat kv edit $B --replicas 1", nil, 1, 1},
	{"kv edit --replicas 1 of three", "KV_", three + "cleat kv edit $B --replicas 1", nil, 1, 1},
	{"a promotion", "KV_", mirror + "cleat kv edit $B --no-mirror --force", nil, 3, 1},

	{"the console creates", "KV_", "console $B create", nil, 3, 3},
	{"the console creates with one", "KV_", "console $B create replicas=1", nil, 1, 1},
	{"the console edits another setting", "KV_", raised + "console $B edit history=2", nil, 3, 1},
	{"the console lowers", "KV_", three + "console $B edit replicas=1", nil, 1, 1},
	{"the console raises", "KV_", one + "console $B edit replicas=3", nil, 3, 1},

	{"nats stream restore from nats-server", "KV_", oldBackup + natsRestore, nil, 3, 1},
	{"nats stream restore of a default", "KV_", raised + natsBackup + natsRestore, nil, 3, 1},
	{"nats stream restore --replicas 1", "KV_", three + natsBackup + natsRestore + " --replicas 1", nil, 3, 1},
	{"nats stream restore --replicas 2", "KV_", raised + natsBackup + natsRestore + " --replicas 2", nil, 2, 2},
	{"nats stream restore of two", "KV_", one + "cleat kv edit $B --replicas 2;" + natsBackup + natsRestore, nil, 2, 1},
	{"nats stream restore of an object store", "OBJ_", oldObjects + "nats -s $OLD stream backup OBJ_$B $B --no-progress;" + natsRestore, nil, 3, 1},
	{"kv restore of one", "KV_", one + kvBackup + "cleat kv restore $B", nil, 3, 1},
	{"kv restore of three", "KV_", three + kvBackup + "cleat kv restore $B", nil, 3, 3},
	{"kv restore --replicas 1", "KV_", raised + natsBackup + "cleat kv restore $B --replicas 1", nil, 1, 1},
	{"kv restore --replicas 3", "KV_", raised + kvBackup + "cleat kv restore $B --replicas 3", nil, 3, 1},
	{"backup restore from nats-server", "KV_", oldBackup + "cleat backup restore $B", nil, 3, 1},
	{"backup restore of one", "KV_", one + fullBackup + "cleat backup restore $B", nil, 3, 1},
	{"backup restore of a default", "KV_", raised + fullBackup + "cleat backup restore $B", nil, 3, 1},
	{"backup restore --replicas 1", "KV_", raised + fullBackup + "cleat backup restore $B --replicas 1", nil, 1, 1},
	{"backup restore --replace-empty", "KV_", one + fullBackup + one + "cleat backup restore $B --replace-empty", nil, 3, 1},
	{"backup restore --as", "KV_", "cleat kv add was$B --replicas 1; cleat backup create $B --bucket was$B; cleat backup restore $B --as $B", nil, 3, 1},
	{"backup restore of a mirror", "KV_", mirror + "cleat kv edit $B --replicas 1;" + fullBackup + "cleat backup restore $B", nil, 3, 1},
	{"backup restore --replicas 1 of a mirror", "KV_", mirror + fullBackup + "cleat backup restore $B --replicas 1", nil, 1, 1},

	{"adopt", "KV_", oldBucket + adopt, nil, 3, 1},
	{"adopt and finish", "KV_", oldBucket + adopt + "; cleat adopt finish $B --force --from $OLD", nil, 3, 1},
	{"adopt --replicas 1", "KV_", oldBucket + adopt + " --replicas 1", nil, 1, 1},
	{"adopt --replicas 1 after follow", "KV_", oldBucket + "cleat adopt follow $B --once --from $OLD;" + adopt + " --replicas 1", nil, 1, 1},
	{"adopt after follow --replicas 1", "KV_", oldBucket + "cleat adopt follow $B --once --replicas 1 --from $OLD;" + adopt, nil, 1, 1},
	{"adopt --replicas 3", "KV_", oldBucket + adopt + " --replicas 3", nil, 3, 3},
	{"adopt of an object store", "OBJ_", oldObjects + adopt, nil, 3, 1},
	{"adopt of a mirror", "KV_", "nats -s $OLD kv add origin$B; nats -s $OLD kv add $B --mirror origin$B;" + adopt + " origin$B", nil, 3, 1},
	{"adopt of a plain stream", "", "nats -s $OLD stream add $B --subjects $B --defaults;" + adopt, nil, 1, 1},

	{"Terraform applies three times", "KV_", "", terraform, 3, 1},
	{"Terraform applies after an operator's raise", "KV_", one + "cleat kv edit $B --replicas 3", terraform, 3, 1},
	{"NACK reconciles three times", "KV_", "", nack, 3, 1},
	{"NACK reconciles an operator's three", "KV_", three, nack, 3, 3},
}

func TestInventory(t *testing.T) {
	s := newSite(t, process.Options{})
	s.installClients(t)
	for i, row := range inventory {
		t.Run(row.way, func(t *testing.T) {
			name := fmt.Sprint("b", i)
			out, err := s.try(name, row.script)
			if err != nil {
				t.Fatalf("%v:\n%s", err, out)
			}
			if row.program != nil {
				must(t, row.program(t.Context(), s.js, name))
			}
			s.expect(t, row.prefix+name, row.has, row.reports)
			// A lowered count shows in the list at once, although the replicas leave later.
			for info := range s.js.ListStreams(t.Context()).Info() {
				if info.Config.Name == row.prefix+name && info.Config.Replicas != row.has {
					t.Errorf("the list has %d replicas, want %d", info.Config.Replicas, row.has)
				}
			}
		})
	}
	s.run(t, "cleat kv add b --tags n1; console b show", "One replica only, because three replicas do not fit: no suitable peers")
}

type program func(ctx context.Context, js jetstream.JetStream, name string) error

func goCreate(ctx context.Context, js jetstream.JetStream, name string) error {
	_, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: name})
	return err
}

func goDeclare(replicas int) program {
	return func(ctx context.Context, js jetstream.JetStream, name string) error {
		_, err := js.CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: name, History: 3, Replicas: replicas})
		return err
	}
}

func goObjects(ctx context.Context, js jetstream.JetStream, name string) error {
	_, first := js.CreateOrUpdateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: name})
	_, second := js.CreateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: name})
	return errors.Join(first, second)
}

func goLegacy(ctx context.Context, js jetstream.JetStream, name string) error {
	legacy, err := js.Conn().JetStream(nats.Context(ctx), nats.MaxWait(js.Options().DefaultTimeout))
	for i := 0; i < 2 && err == nil; i++ {
		_, err = legacy.CreateKeyValue(&nats.KeyValueConfig{Bucket: name})
	}
	return err
}

// request sends a bucket's configuration with one more field.
func request(verb, field string) program {
	const config = `{"name":"KV_%s","subjects":["$KV.%[1]s.>"],"max_msgs_per_subject":1,"discard":"new","deny_delete":true,"allow_rollup_hdrs":true,%s}`
	return func(ctx context.Context, js jetstream.JetStream, name string) error {
		reply, err := js.Conn().RequestWithContext(ctx, "$JS.API.STREAM."+verb+".KV_"+name, fmt.Appendf(nil, config, name, field))
		if err == nil && strings.Contains(string(reply.Data), `"error"`) {
			return errors.New(string(reply.Data))
		}
		return err
	}
}

// terraform replays the JetStream provider 0.2.1 for a file with one replica. It replaces a bucket that reports another
// count, and otherwise writes its settings into the configuration that it has read.
func terraform(ctx context.Context, js jetstream.JetStream, name string) error {
	for history := range int64(3) {
		s, err := js.Stream(ctx, "KV_"+name)
		switch {
		case errors.Is(err, jetstream.ErrStreamNotFound):
			_, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: name, Replicas: 1})
		case err != nil:
		case s.CachedInfo().Config.Replicas != 1:
			err = errors.New("the provider would replace the bucket")
		default:
			cfg := s.CachedInfo().Config
			cfg.MaxMsgsPerSubject = history + 1
			_, err = js.UpdateStream(ctx, cfg)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// nack replays the Kubernetes controller for a resource with one replica, whose history changes twice.
func nack(ctx context.Context, js jetstream.JetStream, name string) error {
	for history := range uint8(3) {
		spec := jetstream.KeyValueConfig{Bucket: name, Replicas: 1, History: history + 1}
		_, err := js.UpdateKeyValue(ctx, spec)
		if errors.Is(err, jetstream.ErrBucketNotFound) {
			_, err = js.CreateKeyValue(ctx, spec)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
