package certificates

import (
	"bufio"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// costlyCertificate writes a certificate and its key, whose signatures take milliseconds.
func costlyCertificate(dir string) (file string) {
	key := must(rsa.GenerateKey(rand.Reader, 3072))
	template := &x509.Certificate{
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	der := must(x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key))
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(key))})...)
	file = filepath.Join(dir, "server.pem")
	must(0, os.WriteFile(file, text, 0o600))
	return file
}

// helloRecorder keeps the ClientHello instead of sending it.
type helloRecorder struct {
	net.Conn
	hello []byte
}

func (r *helloRecorder) Write(p []byte) (int, error) {
	r.hello = append(r.hello, p...)
	return 0, net.ErrClosed
}

// On every port, a handshake that arrives behind a long queue is answered before most of it.
func TestHandshakeStorm(t *testing.T) {
	const queued = 200
	dir := t.TempDir()
	secure := fmt.Sprintf("tls { cert_file: %q, key_file: %[1]q, ca_file: %[1]q, timeout: 60 }", costlyCertificate(dir))
	ports := []struct {
		name, setting string
		info          bool // it sends INFO before the handshake
		address       string
	}{
		{name: "client", setting: "listen: %q\n%s", info: true},
		{name: "leaf", setting: "leafnodes { listen: %q, %s }", info: true},
		{name: "WebSocket", setting: "websocket { listen: %q, %s }"},
		{name: "route", setting: "cluster { name: c, listen: %q, %s }"},
		{name: "monitoring", setting: "https: %q # %s"},
		{name: "HTTP API", setting: "kv { http: %q } # %s"},
	}
	text := fmt.Sprintf("server_name: s\njetstream { store_dir: %q }\n", filepath.Join(dir, "data"))
	for i := range ports {
		ports[i].address = must(port.Address())
		text += fmt.Sprintf(ports[i].setting+"\n", ports[i].address, secure)
	}
	config := filepath.Join(dir, "server.conf")
	must(0, os.WriteFile(config, []byte(text), 0o600))
	command := append(must(process.Command()), "-c", config)
	process.Background(t, exec.Command("env", append([]string{"GOMAXPROCS=2"}, command...)...)).AwaitLog(t, "Listening for HTTP API")

	recorder := new(helloRecorder)
	tls.Client(recorder, &tls.Config{InsecureSkipVerify: true}).Handshake()
	for _, p := range ports {
		t.Run(p.name, func(t *testing.T) {
			conns := make([]net.Conn, queued+1)
			for i := range conns {
				conns[i] = must(net.Dial("tcp", p.address))
				defer conns[i].Close()
				conns[i].SetDeadline(time.Now().Add(time.Minute))
				if p.info {
					must(bufio.NewReader(conns[i]).ReadString('\n'))
				}
			}
			var answered atomic.Int32
			for _, c := range conns[:queued] {
				must(c.Write(recorder.hello))
				go func() {
					if _, err := c.Read(make([]byte, 1)); err == nil {
						answered.Add(1)
					}
				}()
			}
			for end := time.Now().Add(time.Minute); answered.Load() < 10 && time.Now().Before(end); { // The server has read the others by then.
				time.Sleep(time.Millisecond)
			}
			before := answered.Load()
			must(conns[queued].Write(recorder.hello))
			must(conns[queued].Read(make([]byte, 1)))
			if ahead := answered.Load() - before; ahead > (queued-before)/2 {
				t.Errorf("%d of %d older handshakes went first", ahead, queued-before)
			}
		})
	}
}
