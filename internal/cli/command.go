package cli

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cleatkv/cleat/internal/config"
)

// Main runs a command tree and returns the exit code. Errors are printed here and nowhere else, so every command that
// they suggest gets the connection in options.
func Main(root *cobra.Command, options *Options, args []string) int {
	root.SetOut(Escaping(root.OutOrStdout()))
	root.SetErr(Stderr)
	root.SilenceErrors, root.SilenceUsage = true, true
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		e := Usagef("%w", explainValue(err))
		if hint := hintForFlag(cmd, err); hint != "" {
			e.Hints = append(e.Hints, hint)
		} else if near := nearestFlag(cmd.Flags(), err); near != "" {
			e.Hints = append(e.Hints, "did you mean --"+near+"?")
		}
		e.Hints = append(e.Hints, "see "+cmd.CommandPath()+" --help")
		return e
	})
	args = NumericArgs(root, args)
	root.SetArgs(args)
	err := checkFlagValues(root, args)
	if err == nil {
		err = root.Execute()
	}
	if err != nil {
		return options.Target().Report(root.ErrOrStderr(), err)
	}
	return ExitOK
}

// explainValue replaces the error of Go's number parser with the values that the flag accepts.
func explainValue(err error) error {
	invalid, isValue := errors.AsType[*pflag.InvalidValueError](err)
	number, isNumber := errors.AsType[*strconv.NumError](err)
	if !isValue || !isNumber {
		return err
	}
	advice := "use a whole number"
	switch {
	case errors.Is(number, strconv.ErrRange):
		advice = "the number is out of range"
	case number.Func == "ParseUint":
		advice += ", 0 or more"
	case number.Func == "ParseFloat":
		advice = "use a number"
	case number.Func == "ParseBool":
		advice = "use true or false"
	}
	return fmt.Errorf("invalid argument %q for %q flag: %s", invalid.GetValue(), "--"+invalid.GetFlag().Name, advice)
}

// nearestFlag is the flag that was probably meant by one that does not exist, "" if none is near.
func nearestFlag(fs *pflag.FlagSet, err error) string {
	var unknown *pflag.NotExistError
	if !errors.As(err, &unknown) {
		return ""
	}
	var known []string
	fs.VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			known = append(known, f.Name)
		}
	})
	return config.Nearest(unknown.GetSpecifiedName(), known)
}

// Shortcut lets the name of a group be left out: "get b k" is "kv get b k", if root has no command "get" of its own.
func Shortcut(root *cobra.Command, group string, args []string) []string {
	if cmd, _, err := root.Find(args); err != nil || cmd != root {
		return args
	}
	of, _, err := root.Find([]string{group})
	if err != nil {
		return args
	}
	for i := 0; i < len(args); i++ {
		switch a := args[i]; {
		case takesNext(root.PersistentFlags(), a):
			i++
		case strings.HasPrefix(a, "-"):
		case slices.ContainsFunc(of.Commands(), func(c *cobra.Command) bool { return c.Name() == a || c.HasAlias(a) }):
			return slices.Insert(slices.Clone(args), i, group)
		default:
			return args
		}
	}
	return args
}

// Args checks the number of arguments against a pattern such as "<bucket> [key]"; "[key...]" at its end is any number of them.
func Args(pattern string) cobra.PositionalArgs {
	names := strings.Fields(pattern)
	return func(cmd *cobra.Command, args []string) error {
		usage := "usage: " + cmd.CommandPath() + " " + pattern
		if len(args) > len(names) && !strings.HasSuffix(pattern, "...]") {
			e := Usagef("unexpected argument %q", args[len(names)])
			e.Hints = []string{usage}
			return e
		}
		if len(args) < len(names) && names[len(args)][0] == '<' {
			e := Usagef("required argument '%s' not provided", strings.Trim(names[len(args)], "<>"))
			e.Hints = []string{usage}
			return e
		}
		return nil
	}
}

// suggestionDistance is how many letters a command's name may be off to be suggested.
const suggestionDistance = 2

// Group makes cmd one that only holds others: alone it prints its help, an unknown subcommand is an
// error.
func Group(cmd *cobra.Command) *cobra.Command {
	cmd.Args = cobra.ArbitraryArgs
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return cmd.Help()
		}
		e := Usagef("unknown command %q for %q", args[0], cmd.CommandPath())
		e.Hints = hintsForTask(cmd, args)
		if e.Hints == nil {
			for _, s := range suggestions(cmd, args[0]) {
				e.Hints = append(e.Hints, "did you mean "+s+"?")
			}
		}
		if !cmd.HasParent() && slices.Contains(natsCommands, args[0]) {
			e.Hints = append(e.Hints, "the nats tool has this command and works with cleat: nats "+Words(args...))
		}
		e.Hints = append(e.Hints, "see "+cmd.CommandPath()+" --help")
		return e
	}
	return cmd
}

// suggestions returns the commands of a group that an unknown word may stand for. A declared synonym excludes guesses by
// spelling.
func suggestions(group *cobra.Command, typed string) []string {
	for _, sub := range group.Commands() {
		if slices.Contains(sub.SuggestFor, typed) {
			return []string{sub.Name()}
		}
		for _, nested := range sub.Commands() {
			if slices.Contains(nested.SuggestFor, typed) {
				return []string{sub.Name() + " " + nested.Name()}
			}
		}
	}
	group.SuggestionsMinimumDistance = suggestionDistance
	return slices.DeleteFunc(group.SuggestionsFor(typed), func(s string) bool { return farFetched(typed, s) })
}

// Negatable declares a switch and its opposite: --name and --no-name.
func Negatable(fs *pflag.FlagSet, p *bool, name string, value bool, usage string) {
	fs.BoolVar(p, name, value, usage+" (or --no-"+name+")")
	fs.Var(inverse{p}, "no-"+name, "")
	no := fs.Lookup("no-" + name)
	no.NoOptDefVal, no.Hidden = "true", true
}

// inverse is a switch that clears what it points to.
type inverse struct{ p *bool }

func (i inverse) Type() string   { return "bool" }
func (i inverse) String() string { return "false" }

func (i inverse) Set(s string) error {
	off, err := strconv.ParseBool(s)
	*i.p = !off
	return err
}

// Changed reports whether a flag, or its opposite, was given.
func Changed(fs *pflag.FlagSet, name string) bool {
	return fs.Changed(name) || fs.Changed("no-"+name)
}

// NumericArgs makes negative numbers, which look like flags, arguments: it moves all arguments behind
// a "--". No command has a flag that is a digit.
func NumericArgs(root *cobra.Command, args []string) []string {
	cmd, rest, err := root.Find(args)
	if err != nil || cmd == root || cmd.DisableFlagParsing {
		return args
	}
	cmd.InheritedFlags() // Merges the parents' flags into cmd's.
	var options, values []string
	found := false
	for i := 0; i < len(rest); i++ {
		a := rest[i]
		switch {
		case a == "--":
			values = append(values, rest[i+1:]...)
			i = len(rest)
		case negativeRe.MatchString(a):
			found = true
			values = append(values, a)
		case a == "-" || !strings.HasPrefix(a, "-"):
			values = append(values, a)
		default:
			options = append(options, a)
			if takesNext(cmd.Flags(), a) && i+1 < len(rest) {
				i++
				options = append(options, rest[i])
			}
		}
	}
	if !found {
		return args
	}
	out := strings.Fields(cmd.CommandPath())[1:]
	out = append(append(out, options...), "--")
	return append(out, values...)
}

var negativeRe = regexp.MustCompile(`^-\.?[0-9]`)

// takesNext reports whether the argument after the flag is its value.
func takesNext(fs *pflag.FlagSet, arg string) bool {
	if strings.Contains(arg, "=") {
		return false
	}
	var f *pflag.Flag
	if name, long := strings.CutPrefix(arg, "--"); long {
		f = fs.Lookup(name)
	} else if len(arg) == 2 && arg[0] == '-' {
		f = fs.ShorthandLookup(arg[1:])
	}
	return f != nil && f.NoOptDefVal == ""
}

// farFetched reports whether a word is too unlike a command to be a typo of it, although few edits separate them: it is
// longer, starts differently, and does not contain the command.
func farFetched(typed, command string) bool {
	return len(typed) > len(command) && !strings.EqualFold(typed[:1], command[:1]) && !strings.Contains(typed, command)
}
