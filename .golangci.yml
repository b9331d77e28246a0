# Few linters, each for a reason: a finding is a bug or something a reader stumbles over.
version: "2"

run:
  build-tags: [invariants, planted, upgrade]

issues:
  new-from-rev: dbce215 # Older code gets no lint pass.
  max-issues-per-linter: 0
  max-same-issues: 0

formatters:
  enable: [gofmt]

linters:
  default: none
  enable:
    - errcheck      # an error that nobody looked at
    - govet
    - ineffassign
    - misspell
    - nakedret
    - nolintlint
    - staticcheck
    - unconvert
    - unparam
    - unused
    - wastedassign
  settings:
    errcheck:
      exclude-functions:
        # Closing after the work is done or has failed: there is nobody left to tell.
        - (io.Closer).Close
        - (net.Conn).Close
        - (net.Listener).Close
        - (*os.File).Close
        - (*os.Root).Close
        - (*io.PipeReader).Close
        - (*github.com/cockroachdb/pebble/v2.Batch).Close
        - (github.com/nats-io/nats.go/jetstream.KeyWatcher).Stop
        # They keep the error, and Err tells it.
        - (*github.com/cleatkv/cleat/internal/storage/lsm.Engine).end
        - (*github.com/cleatkv/cleat/internal/storage/lsm.writing).done
        # It fails only on a closed connection, which the next read or write reports.
        - (net.Conn).SetDeadline
        - (net.Conn).SetReadDeadline
        - (net.Conn).SetWriteDeadline
        # What is printed for a person: a broken pipe ends the program anyway.
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    nolintlint:
      require-explanation: true
      require-specific: true
    staticcheck:
      checks:
        - all
        - "-ST1000"
        - "-ST1003"
        - "-ST1020" # comments are sentences; they need not begin with the name
        - "-ST1005" # the texts of errors are nats-server's, capitals and all
        - "-QF*"    # suggestions
  exclusions:
    rules:
      - path: (_test\.go|internal/storage/storagetest/)
        linters: [errcheck, unparam]
