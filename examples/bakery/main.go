// Command bakery is a small web shop that keeps its orders in PostgreSQL.
//
//	bakery migrate    brings the database up to date
//	bakery serve      serves the shop on port 8080
//
// DATABASE_URL names the database. The image sets VERSION, so that one program can stand for three releases.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/jackc/pgx/v5/pgxpool"
)

func main() {
	log.SetFlags(0)
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	commands := map[string]func(context.Context, *pgxpool.Pool, int) error{"migrate": migrate, "serve": serve}
	if len(os.Args) != 2 || commands[os.Args[1]] == nil {
		return errors.New("usage: bakery migrate|serve")
	}

	version, err := strconv.Atoi(os.Getenv("VERSION"))
	if err != nil {
		return fmt.Errorf("read VERSION: %w", err)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	db, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return fmt.Errorf("read DATABASE_URL: %w", err)
	}
	defer db.Close()

	return commands[os.Args[1]](ctx, db, version)
}
