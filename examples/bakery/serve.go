package main

import (
	"context"
	_ "embed"
	"encoding/json"
	"html/template"
	"log"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

//go:embed page.html
var pageSource string

var page = template.Must(template.New("page").Parse(pageSource))

const requestTimeout = 30 * time.Second

type shop struct {
	db      *pgxpool.Pool
	version int
}

type order struct {
	Placed   time.Time `json:"placed"`
	Customer string    `json:"customer"`
	Product  string    `json:"product"`
}

// serve answers requests until ctx ends, and then finishes those in flight.
func serve(ctx context.Context, db *pgxpool.Pool, version int) error {
	s := shop{db: db, version: version}
	mux := http.NewServeMux()
	mux.Handle("GET /{$}", handler(s.showPage))
	mux.Handle("GET /orders", handler(s.listOrders))
	mux.Handle("POST /orders", handler(s.placeOrder))

	server := &http.Server{Addr: ":8080", Handler: http.TimeoutHandler(mux, requestTimeout, "")}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	log.Printf("serving version %d on %s", version, server.Addr)

	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return server.Shutdown(context.Background())
	}
}

// handler answers with status 500 if its function returns an error.
type handler func(http.ResponseWriter, *http.Request) error

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if err := h(w, r); err != nil {
		log.Printf("%s %s: %v", r.Method, r.URL.Path, err)
		http.Error(w, "Sorry, something went wrong.", http.StatusInternalServerError)
	}
}

func (s shop) showPage(w http.ResponseWriter, r *http.Request) error {
	rows, _ := s.db.Query(r.Context(), "SELECT name FROM products ORDER BY name") // CollectRows returns the error
	products, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return err
	}

	orders, err := s.orders(r.Context())
	if err != nil {
		return err
	}

	return page.Execute(w, map[string]any{
		"Version":  s.version,
		"Products": products,
		"Total":    len(orders),
		"Latest":   orders[:min(len(orders), 8)],
	})
}

func (s shop) listOrders(w http.ResponseWriter, r *http.Request) error {
	orders, err := s.orders(r.Context())
	if err != nil {
		return err
	}

	w.Header().Set("Content-Type", "application/json")
	return json.NewEncoder(w).Encode(orders)
}

// placeOrder confirms an order with a redirect, once PostgreSQL has committed it.
func (s shop) placeOrder(w http.ResponseWriter, r *http.Request) error {
	const insert = "INSERT INTO orders (customer, product) SELECT $1, name FROM products WHERE name = $2"
	result, err := s.db.Exec(r.Context(), insert, r.FormValue("customer"), r.FormValue("product"))
	if err != nil {
		return err
	}
	if result.RowsAffected() == 0 {
		http.Error(w, "That is not on the menu.", http.StatusBadRequest)
		return nil
	}

	http.Redirect(w, r, "/", http.StatusSeeOther)
	return nil
}

// orders returns all orders, newest first.
func (s shop) orders(ctx context.Context) ([]order, error) {
	rows, _ := s.db.Query(ctx, "SELECT placed, customer, product FROM orders ORDER BY placed DESC") // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowToStructByPos[order])
}
