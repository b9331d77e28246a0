//go:build unix

package child

import (
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"
)

const (
	witnessArg = "witness"

	// witnessWait is how long to wait for the witness to report a signal that this process has received.
	witnessWait = 250 * time.Millisecond
)

// witness is an idle helper process in this process's group, which reveals how a signal was sent, because Go does not
// expose the sender. If the witness receives the signal too, it was sent to the whole group, as with Ctrl-C, and
// forwarding it would deliver it twice.
type witness struct {
	cmd  *exec.Cmd
	seen chan syscall.Signal
}

func startWitness() (*witness, error) {
	cmd, err := helper(witnessArg)
	if err != nil {
		return nil, err
	}
	if _, err := cmd.StdinPipe(); err != nil { // The witness exits when the pipe closes.
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, err
	}
	w := &witness{cmd, make(chan syscall.Signal, len(JobSignals))}
	var number [1]byte
	_, _ = out.Read(number[:]) // Wait until it handles signals. If it has died, every signal is forwarded.
	go func() {
		for {
			if _, err := out.Read(number[:]); err != nil {
				return
			}
			select {
			case w.seen <- syscall.Signal(number[0]):
			default:
			}
		}
	}()
	return w, nil
}

// saw reports whether the witness has received a signal that this process has just received.
func (w *witness) saw(sig syscall.Signal) bool {
	for timeout := time.After(witnessWait); ; {
		select {
		case seen := <-w.seen:
			if seen == sig {
				return true
			}
		case <-timeout:
			return false
		}
	}
}

func (w *witness) stop() {
	_ = w.cmd.Process.Kill() // It may have exited.
	_ = w.cmd.Wait()
}

// runWitness writes a zero byte and then the number of each signal, until standard input is closed.
func runWitness(signals <-chan os.Signal) {
	go func() {
		for number := syscall.Signal(0); ; number, _ = (<-signals).(syscall.Signal) {
			_, _ = os.Stdout.Write([]byte{byte(number)}) // The parent may have died.
		}
	}()
	_, _ = io.Copy(io.Discard, os.Stdin)
}
