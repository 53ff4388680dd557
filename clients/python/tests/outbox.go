// Inserts three jobs into an outbox, rolls the first one back, and prints their ids: `outbox DATABASE TEXT`.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"

	_ "github.com/lib/pq"

	"quorate.invalid/quorate"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	welcome := quorate.NewTask[map[string]string, any]("welcome", quorate.Queue("from-go"), quorate.Priority(80))
	db, args := must(sql.Open("postgres", os.Args[1])), map[string]string{"text": os.Args[2]}
	for _, end := range []func(*sql.Tx) error{(*sql.Tx).Rollback, (*sql.Tx).Commit} {
		tx := must(db.Begin())
		fmt.Println(must(welcome.AddTx(context.Background(), tx, args)))
		must(0, end(tx))
	}
	var id string
	must(0, db.QueryRow("INSERT INTO quorate_outbox (job) VALUES ($1::text::json) RETURNING id", must(welcome.OutboxJSON(args))).Scan(&id))
	fmt.Println(id)
}
