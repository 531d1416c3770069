// Command orders is an application for the end-to-end tests, with PostgreSQL at "db" and Redis at "redis".
//
// "orders web" takes orders on port 8080 and lists the shipped ones, and "orders worker" ships them. Like many real
// applications, both exit when they cannot reach their database, and rely on being restarted.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"strings"

	"github.com/jackc/pgx/v5"
)

const poolSize = 4

// pool holds the idle connections. A nil one has yet to be opened.
var pool = make(chan *pgx.Conn, poolSize)

func main() {
	for range poolSize {
		pool <- nil
	}

	if os.Args[1] == "worker" {
		log.Fatal(work())
	}
	log.Fatal(serve())
}

func serve() error {
	query("CREATE TABLE IF NOT EXISTS orders (name text, shipped bool DEFAULT false)")

	http.HandleFunc("GET /", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "Orders\n%s\n", strings.Join(query("SELECT name FROM orders WHERE shipped"), "\n"))
	})
	http.HandleFunc("POST /", func(w http.ResponseWriter, r *http.Request) {
		query("INSERT INTO orders VALUES ($1)", r.FormValue("name"))
		if err := redis("RPUSH jobs ship"); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
	return http.ListenAndServe(":8080", nil)
}

func work() error {
	for {
		if err := redis("BLPOP jobs 5"); err != nil {
			return err
		}
		query("UPDATE orders SET shipped = true WHERE NOT shipped")
	}
}

// query runs a statement on a pooled connection, which it checks first, and returns the first column.
func query(statement string, arguments ...any) []string {
	ctx, conn := context.Background(), <-pool
	if conn == nil || conn.Ping(ctx) != nil {
		var err error
		conn, err = pgx.Connect(ctx, "host=db user=postgres sslmode=disable")
		if err != nil {
			log.Fatal(err)
		}
	}

	rows, _ := conn.Query(ctx, statement, arguments...) // CollectRows returns the error
	column, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		log.Fatal(err)
	}

	pool <- conn
	return column
}

// redis runs an inline command, and waits for the start of its reply.
func redis(command string) error {
	conn, err := net.Dial("tcp", "redis:6379")
	if err != nil {
		return err
	}
	defer conn.Close()

	fmt.Fprint(conn, command, "\r\n")
	reply, err := bufio.NewReader(conn).ReadString('\n')
	if strings.HasPrefix(reply, "-") {
		return fmt.Errorf("redis: %s", reply)
	}
	return err
}
