package client

import "github.com/spf13/pflag"

// FlagUsages is like [pflag.FlagSet.FlagUsages], but shows a switch as --detach, and not as --detach[=true|false].
func FlagUsages(flags *pflag.FlagSet) string {
	shown := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.VisitAll(func(flag *pflag.Flag) {
		plain := *flag
		if flag.Value.Type() == "bool" {
			plain.Value = struct{ pflag.Value }{flag.Value} // hides the method by which pflag knows a switch
		}
		shown.AddFlag(&plain)
	})
	return shown.FlagUsages()
}
