package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"colloid.net/internal/policyfile"
	"colloid.net/internal/service"
	"colloid.net/volumed/blockd"
	"colloid.net/volumed/blockd/witness"
)

// serveWitness runs a witness on a machine outside the cluster. It needs no privileges, and no other part of Colloid.
func serveWitness(arguments []string) error {
	flags := flag.NewFlagSet("blockd witness", flag.ContinueOnError)
	address := flags.String("listen", ":"+witness.PortDefault, "TCP `address` to listen on")
	directory := flags.String("directory", witness.DirectoryDefault, "existing `directory` for the token and the tickets")
	if flags.Parse(arguments) != nil || flags.NArg() > 0 {
		return errUsage
	}

	slog.SetDefault(service.NewLogger("witness", os.Stderr))
	server, err := witness.OpenServer(*directory)
	if err != nil {
		return err
	}
	defer server.Close()

	listener, err := net.Listen("tcp", *address)
	if err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	slog.Info("serving as a witness", "address", listener.Addr(), "directory", *directory)
	go service.Notify(ctx, func() {})
	return server.Serve(ctx, listener)
}

// tryWitness runs one step of a witness.Trial for "colloid cluster witness". Its arguments are the step and the number of the
// first ticket. Standard input has the policy.
func tryWitness(arguments []string) error {
	if len(arguments) != 2 {
		return errUsage
	}
	first, err := strconv.ParseUint(arguments[1], 10, 64)
	if err != nil {
		return errUsage
	}

	config, err := witnessOnInput()
	if err != nil {
		return err
	}
	if err := becomeNobody(); err != nil {
		return err
	}

	ctx := context.Background()
	trial := witness.Trial{Client: witness.NewClient(config), First: first}
	switch arguments[0] {
	case "identify":
		_, err := fmt.Printf("%016x\n", config.ID())
		return err
	case "begin":
		return trial.Begin(ctx)
	case "race":
		winners, err := trial.Race(ctx)
		if err != nil {
			return err
		}
		return json.NewEncoder(os.Stdout).Encode(winners)
	case "end":
		return trial.End(ctx)
	}

	return errUsage
}

func witnessOnInput() (witness.Config, error) {
	text, err := io.ReadAll(io.LimitReader(os.Stdin, policyfile.SizeMax))
	if err != nil {
		return witness.Config{}, err
	}

	policy, err := blockd.ParsePolicy("blockd.policy", text)
	switch {
	case err != nil:
		return witness.Config{}, err
	case policy.Witness.URL == "":
		return witness.Config{}, errors.New("the policy names no witness")
	}

	return policy.Witness, policy.Witness.CheckElsewhere()
}

// becomeNobody keeps the replies of a witness away from a process of root.
func becomeNobody() error {
	const nobody = 65534
	if os.Geteuid() != 0 {
		return nil
	}
	return errors.Join(syscall.Setgroups(nil), syscall.Setgid(nobody), syscall.Setuid(nobody))
}
