// Uses the port through lib/pq and pgx, the drivers of Grafana's PostgreSQL data source.
package main

import (
	"database/sql"
	"fmt"
	"os"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	for _, driver := range []string{"postgres", "pgx"} {
		db, err := sql.Open(driver, os.Args[1])
		must(err)
		must(db.Ping())
		rows, err := db.Query(`SELECT committed_at AS "time", key, value_json, version / 4.0 FROM history
			WHERE key_text = $1 AND mod_revision > $2 AND committed_at < $3`, "/a", 2, time.Now().AddDate(100, 0, 0))
		must(err)
		columns, err := rows.ColumnTypes()
		must(err)
		for rows.Next() {
			var at time.Time
			var key []byte
			var value string
			var quarter float64
			must(rows.Scan(&at, &key, &value, &quarter))
			fmt.Println(driver, columns[0].DatabaseTypeName(), at.UnixMilli(), string(key), value, quarter)
		}
		must(rows.Err())
		must(db.Close())
	}
}
