package main

import (
	"errors"
	"os"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// encodedKeyRecord is the answer of `kv key`.
type encodedKeyRecord struct {
	Key   string   `json:"key"`
	Parts []string `json:"parts"`
}

func (k *kvCommand) keyCommand() *cobra.Command {
	var decode bool
	cmd := &cobra.Command{
		Use:   "key <part> [part...]",
		Short: "Turn any text into a valid key",
		Long: `Prints a valid key with one token for each part. It needs no server.

Letters, digits and - _ / stay as they are, and any other byte becomes =XX. A part can therefore never add a token or a
wildcard. Filters and grants see the encoded text. The Go, Python and JavaScript packages make the same keys.

Put -- before parts that may start with a dash.`,
		Example: `  cleat kv put USERS "$(cleat kv key -- user "$email")" active
  cleat kv key --decode user.ada=40example=2Ecom`,
		Args:              cli.Args("<part> [part...]"),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			record := encodedKeyRecord{kv.EncodeKey(args), args}
			lines := []string{record.Key}
			if decode {
				if err := cli.Args("<key>")(cmd, args); err != nil {
					return err
				}
				parts, err := kv.DecodeKey(args[0])
				if err != nil {
					return cli.Usagef("%v", err)
				}
				record, lines = encodedKeyRecord{args[0], parts}, parts
			}
			out := k.printer(os.Stdout)
			if out.Structured() {
				return errors.Join(out.Object(record), out.Flush())
			}
			for _, line := range lines {
				out.Printf("%s\n", line)
			}
			return out.Flush()
		},
	}
	cmd.Flags().BoolVar(&decode, "decode", false, "print the parts of a key instead, one on each line")
	return cmd
}
