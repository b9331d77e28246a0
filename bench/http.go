//go:build linux

package main

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

const httpClients = 16

// httpWorkload compares cleat's HTTP API with etcd's JSON gateway. nats-server has neither.
func httpWorkload() *workload {
	return &workload{name: "http", servers: 3, httpAPI: true, keys: 10_000, without: []kind{natsDefault, natsFsync},
		steps: []step{{"get", overHTTP(opGet)}, {"put", overHTTP(opPut)}}}
}

func httpTable() table {
	return table{"http", []row{
		newRow("HTTP gets per second, 16 connections", "http/get", rate),
		newRow("HTTP puts per second, 16 connections", "http/put", rate),
		newRow("CPU per HTTP get, µs", "http/get", cpu),
		newRow("CPU per HTTP put, µs", "http/put", cpu),
	}}
}

// overHTTP gets or overwrites random keys on kept-alive connections.
func overHTTP(op operation) func(*trial) (metrics, error) {
	return func(t *trial) (metrics, error) {
		addresses, request := t.cluster.httpAPIs, cleatRequest
		if t.cluster.system.kind == etcd {
			addresses, request = t.cluster.clients, gatewayRequest
		}
		leader, err := t.driver.leader()
		if err != nil {
			return nil, err
		}
		conns := make([]*httpConn, httpClients)
		for i := range conns {
			conn, err := net.Dial("tcp", addresses[t.cluster.serverOf(i, leader)])
			if err == nil {
				defer conn.Close()
				err = conn.SetDeadline(time.Now().Add(t.warm + t.length + time.Minute))
			}
			if err != nil {
				return nil, err
			}
			conns[i] = &httpConn{Conn: conn, in: bufio.NewReader(conn)}
		}
		ctl := &control{}
		finish := startLanes(loopSpec{conns: httpClients, window: 1, seed: t.seed}, ctl, func(conn int, r random) error {
			var value []byte
			if op == opPut {
				value = r.value(valueBytes)
			}
			size, err := conns[conn].do(request(key(r.IntN(t.keys)), value))
			if err == nil && op == opGet && size < valueBytes {
				return errors.New("the response has no value")
			}
			return err
		})
		m := t.observe(ctl)
		return t.conclude(m, finish())
	}
}

// cleatRequest returns a get, or a put if there is a value.
func cleatRequest(key string, value []byte) (target string, body []byte) {
	if value == nil {
		return "GET /v1/kv/" + bucket + "/" + key, nil
	}
	return "PUT /v1/kv/" + bucket + "/" + key, value
}

func gatewayRequest(key string, value []byte) (target string, body []byte) {
	encode := base64.StdEncoding.EncodeToString
	if value == nil {
		return "POST /v3/kv/range", []byte(`{"key":"` + encode([]byte(key)) + `"}`)
	}
	return "POST /v3/kv/put", []byte(`{"key":"` + encode([]byte(key)) + `","value":"` + encode(value) + `"}`)
}

// httpConn is a minimal client, because http.Client would take about as much of the shared CPUs as the servers.
type httpConn struct {
	net.Conn
	in  *bufio.Reader
	out bytes.Buffer
}

// do sends a request, and returns the size of the response's body.
func (c *httpConn) do(target string, body []byte) (int64, error) {
	fmt.Fprintf(&c.out, "%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", target, len(body), body)
	if _, err := c.out.WriteTo(c.Conn); err != nil {
		return 0, err
	}
	response, err := http.ReadResponse(c.in, nil)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return 0, errors.New(response.Status)
	}
	return io.Copy(io.Discard, response.Body)
}
