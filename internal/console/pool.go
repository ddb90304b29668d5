package console

import (
	"net/url"

	"authd/api"
	"authd/internal/fields"
)

// A poolPage is the data of the page that shows a pool's settings, like "authd pool show".
type poolPage struct {
	api.Pool
	Settings   []fields.Field
	DomainsURL string // the list of the pool's domains
}

// poolPath returns the path of a pool's page, or "" if pool is empty.
func (req *request) poolPath(pool string) string {
	if pool == "" {
		return ""
	}
	return "/pools/" + url.PathEscape(pool)
}

func (req *request) servePool() error {
	pool, err := req.Client.GetPool(req.ctx, req.r.PathValue("pool"))
	if err != nil {
		return err
	}
	domainsURL := urlWithQuery("/domains", url.Values{"pool": {pool.ID}})
	return req.render("/domains", "pool", poolPage{pool, fields.Of(pool.PoolSettings), domainsURL})
}
