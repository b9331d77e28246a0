package guide

import "testing"

// fails defines a shell function that requires a command to fail with a message.
const fails = `fails() { text=$1; shift; if "$@" >output 2>&1; then cat output; exit 1; fi; cat output; grep -q -e "$text" output; }
`

// Installing needs no quorum, so one host is enough to test what install.sh accepts and reports.
func TestInstall(t *testing.T) {
	t.Parallel()
	r := newReader(t)
	r.installHosts()
	const prelude = fails + `
host=n1.example.com
etc=$HOSTS/$host/etc/cleat
create() { cleat init $1 --hosts n1.example.com,n2.example.com,n3.example.com --backup s3://backups/prod; }
deploy() {
  tar -C $1 -cf - $host | ssh $host "mkdir /tmp/cleat-x && tar -C /tmp/cleat-x -xf -"
  ssh $host "trap 'rm -r /tmp/cleat-x' EXIT; sh /tmp/cleat-x/$host/install.sh ${2:-}"
}
probe() { CLEAT_KEY=secret cleat server -c $etc/cleat.conf --probe $1; }
`
	for _, step := range []string{`# The configuration may use the unit's environment.
create prod
sed -i 's/^jetstream {/& key: $CLEAT_KEY,/' prod/$host/cleat.conf
fails CLEAT_KEY deploy prod
echo 'CLEAT_KEY="secret"' >$HOSTS/$host/cleat.env
deploy prod
probe config
fails 'not healthy' probe health
sed -i s/secret/wrong/ $HOSTS/$host/cleat.env
fails 'nothing was installed.*another key' deploy prod
sed -i s/wrong/secret/ $HOSTS/$host/cleat.env
`, `# An older copy is refused, even after more runs of init, and so is another cluster.
mkdir old && cp -R prod old/
cleat init prod --add-user shop --grant read:b
deploy prod
cmp old/prod/users.conf $etc/previous/*/users.conf
cleat init old/prod && cleat init old/prod
fails 'later or different run' old/prod/apply.sh
test ! -e $HOSTS/n2.example.com
test -z "$(ls $HOSTS/$host/tmp)"
create other/prod
fails 'later or different run' deploy other/prod
`, `# A new backup target must work, but an installed one may fail.
touch $HOSTS/file
cleat init prod --backup $HOSTS/file/backups
fails 'new backup target' deploy prod
deploy prod --ignore-backup
cleat init prod --rotate-password backup
deploy prod 2>output
grep 'warning: the backup is failing' output
create prod
`, `# A host of version 0.5 compares authorities.
rm $etc/installed && mv $etc/pristine $etc/installed
fails 'another certificate authority' deploy other/prod
deploy prod
`, `# The probe notices files that the server has not loaded.
touch $etc/ca.pem
fails 'not reloaded' probe config
cp old/prod/$host/server.pem $etc/
fails 'does not serve' probe config
echo 'max_connections: 99' >>$etc/cleat.conf
fails 'other settings' probe config
echo 'broken {' >>$etc/cleat.conf
fails 'is invalid' deploy prod
rm $etc/cleat.conf $etc/server.pem
`, `# No change counts as installed while a restart is due.
sed -i 's/min_replicas: 3/min_replicas: 2/' prod/$host/cleat.conf
fails 'need a restart' deploy prod
sed -i /shop/d prod/users.conf
fails 'first run: cleat init' prod/apply.sh
cleat init prod
fails 'not safe to restart' prod/apply.sh --timeout 1 $host
deploy prod --restart
`, `# A server that does not start is a failure.
sed -i 's/6222/4222/' prod/$host/cleat.conf
fails 'not running' deploy prod --restart
`} {
		r.follow(block{language: "sh", text: prelude + step})
	}
}
