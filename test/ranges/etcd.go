package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatkv/cleat/test/port"
)

// etcd is an etcd server, used through its gRPC API. The two messages are encoded here, because etcd's client would add
// its dependencies to cleat's, and its JSON gateway would add to etcd's CPU.
type etcd struct {
	cmd    *exec.Cmd
	url    string
	client http.Client
}

func startEtcd(dir string) (store, error) {
	var urls [2]string
	for i := range urls {
		address, err := port.Address()
		if err != nil {
			return nil, err
		}
		urls[i] = "http://" + address
	}
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	e := &etcd{url: urls[0], client: http.Client{Timeout: timeout, Transport: &http.Transport{Protocols: &protocols}}}
	e.cmd = exec.Command(*etcdPath, "--data-dir", dir, "--max-txn-ops", fmt.Sprint(loadBatch),
		"--listen-client-urls", urls[0], "--advertise-client-urls", urls[0],
		"--listen-peer-urls", urls[1], "--initial-advertise-peer-urls", urls[1], "--initial-cluster", "default="+urls[1])
	if err := e.cmd.Start(); err != nil {
		return nil, fmt.Errorf("%w; install it: micromamba create -p DIR -c conda-forge etcd", err)
	}
	for end := time.Now().Add(timeout); ; time.Sleep(100 * time.Millisecond) {
		if _, err := e.page(0, false); err == nil {
			return e, nil
		} else if time.Now().After(end) {
			return nil, errors.Join(err, e.close())
		}
	}
}

func (e *etcd) pid() int { return e.cmd.Process.Pid }

func (e *etcd) close() error {
	err := e.cmd.Process.Kill()
	_ = e.cmd.Wait() // It reports the kill.
	return err
}

func appendField(b []byte, number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, number, protowire.BytesType), value)
}

func (e *etcd) put(keys []string, value []byte) error {
	var txn []byte
	for _, k := range keys {
		put := appendField(appendField(nil, 1, []byte(k)), 2, value) // PutRequest.key, value
		txn = appendField(txn, 2, appendField(nil, 2, put))          // TxnRequest.success, RequestOp.request_put
	}
	_, err := e.call("Txn", txn)
	return err
}

func (e *etcd) page(i int, values bool) (keys int, err error) {
	request := appendField(appendField(nil, 1, []byte(key(i+1))), 2, []byte(key(i+1+*pageKeys)))                           // RangeRequest.key, range_end
	request = protowire.AppendVarint(protowire.AppendTag(request, 8, protowire.VarintType), protowire.EncodeBool(!values)) // keys_only
	reply, err := e.call("Range", request)
	for len(reply) > 0 {
		number, _, size := protowire.ConsumeField(reply)
		if size < 0 {
			return 0, protowire.ParseError(size)
		}
		if reply = reply[size:]; number == 2 { // RangeResponse.kvs
			keys++
		}
	}
	return keys, err
}

// call makes a unary gRPC call. A message has a prefix of five bytes: a compression flag and its length.
func (e *etcd) call(method string, request []byte) ([]byte, error) {
	body := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(request))), request...)
	response, err := e.client.Post(e.url+"/etcdserverpb.KV/"+method, "application/grpc", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	reply, err := io.ReadAll(response.Body)
	if err != nil || len(reply) < 5 || response.Trailer.Get("Grpc-Status") != "0" {
		return nil, errors.Join(err, fmt.Errorf("%s failed: %s%s", method, response.Header.Get("Grpc-Message"), response.Trailer.Get("Grpc-Message")))
	}
	return reply[5:], nil
}
