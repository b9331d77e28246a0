package guide

import "testing"

// install.sh must ask for a restart only if one is needed, and never with a configuration that cannot start.
func TestInstallAfterEdits(t *testing.T) {
	t.Parallel()
	r := newReader(t)
	r.installHosts()
	r.follow(block{language: "sh", text: `
cleat init prod --hosts n1.example.com,n2.example.com,n3.example.com --backup s3://backups/prod
deploy() { scp -r prod/n1.example.com n1.example.com: && ssh -t n1.example.com sudo sh n1.example.com/install.sh 2>&1; }
deploy
until curl -s --cacert prod/ca.pem https://n1.example.com:8222/healthz; do sleep 0.1; done
ssh -t n1.example.com 'echo "broken {" >>/etc/cleat/cleat.conf'
(deploy || true) | grep 'is invalid'
ssh -t n1.example.com rm /etc/cleat/cleat.conf
deploy
sed -i 's/name: "prod"/name: "other"/' prod/n1.example.com/cleat.conf
(deploy || true) | grep 'need a restart'
`})
}
