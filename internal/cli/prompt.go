package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
)

// ErrNoTerminal is the error of Confirm when there is nobody to ask.
var ErrNoTerminal = errors.New("cannot ask for confirmation without a terminal")

// Prompter asks the user. It refuses to unless standard input is a terminal and there is one to show
// the question on: one that nobody sees must not be answered by what happens to be on standard input.
type Prompter struct {
	In, Out *os.File
	Server  func() string // shown before the question, so that nobody deletes from the wrong system
}

// screen is where to show questions: Out, or the terminal itself when Out goes elsewhere; nil if there
// is nobody to ask.
func (p *Prompter) screen() *os.File {
	if !IsTerminal(p.In) {
		return nil
	}
	if IsTerminal(p.Out) {
		return p.Out
	}
	tty, err := os.OpenFile("/dev/tty", os.O_WRONLY, 0)
	if err != nil {
		return nil
	}
	return tty // Left open: the process ends soon.
}

func (p *Prompter) prefix() string {
	return "[" + p.Server() + "] ? "
}

// Confirm asks a question that an empty answer denies. A no is ErrCancelled.
func (p *Prompter) Confirm(ctx context.Context, question string) error {
	out := p.screen()
	if out == nil {
		e := Usagef("%w", ErrNoTerminal)
		e.Hints = []string{"skip the confirmation with --force"}
		return e
	}
	in := bufio.NewReader(p.In)
	for {
		fmt.Fprintf(Escaping(out), "%s%s (y/N) ", p.prefix(), question)
		answer, err := readLine(ctx, in)
		if err != nil {
			return err
		}
		switch strings.ToLower(answer) {
		case "y", "yes":
			return nil
		case "", "n", "no":
			return ErrCancelled
		}
		fmt.Fprintf(Escaping(out), "X Sorry, your reply was invalid: %q is not a valid answer, please try again.\n", answer)
	}
}

// Select asks for one of several choices, by number or by name.
func (p *Prompter) Select(ctx context.Context, question string, choices []string) (string, error) {
	out := p.screen()
	if out == nil {
		return "", Usagef("cannot prompt for user input without a terminal")
	}
	for i, c := range choices {
		fmt.Fprintf(Escaping(out), "%4d  %s\n", i+1, oneLine(c))
	}
	in := bufio.NewReader(p.In)
	for {
		fmt.Fprintf(Escaping(out), "%s%s (1-%d or a name) ", p.prefix(), question, len(choices))
		answer, err := readLine(ctx, in)
		if err != nil {
			return "", err
		}
		if n, err := strconv.Atoi(answer); err == nil && n >= 1 && n <= len(choices) {
			return choices[n-1], nil
		}
		for _, c := range choices {
			if c == answer {
				return c, nil
			}
		}
		fmt.Fprintf(Escaping(out), "X Sorry, your reply was invalid: %q is not one of them, please try again.\n", answer)
	}
}

// readLine reads a line. End of input before one is a no: the terminal went away, or Ctrl-D.
func readLine(ctx context.Context, in *bufio.Reader) (string, error) {
	b, err := readUntilDone(ctx, func() ([]byte, error) { return in.ReadBytes('\n') })
	line := strings.TrimSpace(string(b))
	switch {
	case err != nil && err == ctx.Err():
		return "", err
	case err == io.EOF && line == "":
		return "", ErrCancelled
	}
	return line, nil
}

func readUntilDone(ctx context.Context, read func() ([]byte, error)) ([]byte, error) {
	type result struct {
		data []byte
		err  error
	}
	done := make(chan result, 1)
	go func() { // A read from a terminal cannot be interrupted; the goroutine ends with the process.
		data, err := read()
		done <- result{data, err}
	}()
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case r := <-done:
		return r.data, r.err
	}
}
