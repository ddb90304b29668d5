package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/sandrolain/httpcache"

	"authd/api"
)

const (
	nodeTimeout = 2 * time.Second
	maxAge      = time.Minute // a node whose answer is older lags behind the cluster
)

// A senderClient asks authd how to send a message. An ordinary HTTP cache keeps mail flowing while
// no node answers, because authd allows stale-while-revalidate and stale-if-error (RFC 5861).
type senderClient struct{ http.Client }

func newSenderClient(c api.ClientConfig, db *store) *senderClient {
	cache := httpcache.NewTransport(responseCache{db})
	cache.Transport = &clusterTransport{config: c}
	return &senderClient{http.Client{Transport: cache}}
}

// get returns how to send c's mail. With refresh, it uses the cache only if no node answers.
func (s *senderClient) get(ctx context.Context, c customer, refresh bool) (sender api.Sender, err error) {
	path := "/v1/tenants/" + url.PathEscape(c.ID) + "/senders/" + url.PathEscape(domainOf(c.Address))
	req, err := http.NewRequestWithContext(ctx, "GET", "http://authd"+path, nil)
	if err != nil {
		return sender, err
	}
	if refresh {
		req.Header.Set("Cache-Control", "no-cache")
	}
	resp, err := s.Do(req)
	if err != nil {
		return sender, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body) // the cache stores only what was read to the end
	if err == nil {
		err = json.Unmarshal(body, &sender)
	}
	return sender, err
}

func age(resp *http.Response) time.Duration {
	seconds, _ := strconv.Atoi(resp.Header.Get("Age"))
	return time.Duration(seconds) * time.Second
}

// A clusterTransport makes the nodes look like one server, so that they share one cache entry.
type clusterTransport struct {
	config  api.ClientConfig
	isDown  atomic.Bool // no node answered the last request
	probing sync.Mutex
}

// RoundTrip fails at once during an outage, and looks for its end in the background.
func (t *clusterTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	path := req.URL.EscapedPath()
	if !t.isDown.Load() {
		return t.askNodes(path)
	}
	if t.probing.TryLock() {
		go func() {
			defer t.probing.Unlock()
			_, err := t.askNodes(path)
			logError("authd is still unavailable", err)
		}()
	}
	return nil, api.ErrUnreachable
}

// askNodes returns the first current answer, or else the newest one.
func (t *clusterTransport) askNodes(path string) (best *http.Response, errs error) {
	isDown := true
	for _, node := range t.config.NodeAddresses {
		resp, err := t.askNode(node + path)
		isDown = isDown && resp == nil
		errs = errors.Join(errs, err)
		if err != nil {
			continue
		}
		if best == nil || age(resp) < age(best) {
			best = resp
		}
		if age(best) < maxAge {
			break
		}
	}
	t.isDown.Store(isDown)
	if best == nil {
		return nil, errs
	}
	return best, nil
}

// askNode reads the whole response, because a node can also hang in the middle of it. If the node
// refuses the request, askNode returns both the response and an error.
func (t *clusterTransport) askNode(target string) (*http.Response, error) {
	req, err := http.NewRequest("GET", target, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+t.config.Token)
	client := http.Client{Transport: t.config.Transport, Timeout: nodeTimeout}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		return resp, fmt.Errorf("get %s: %s: %s", target, resp.Status, body)
	}
	resp.Body = io.NopCloser(bytes.NewReader(body))
	resp.Header.Set("Date", time.Now().UTC().Format(http.TimeFormat)) // the node's clock may be wrong
	return resp, nil
}

// A responseCache is an [httpcache.Cache] that survives a restart.
type responseCache struct{ db *store }

func (c responseCache) Get(key string) ([]byte, bool) {
	response, err := responses.load(c.db, key)
	logError("read cache", err)
	return response, response != nil
}

func (c responseCache) Set(key string, response []byte) {
	// httpcache stores each hit again, which could overwrite a newer answer.
	if bytes.Contains(response, []byte("\r\n"+httpcache.XFromCache+":")) {
		return
	}
	logError("write cache", c.db.update(func(tx *txn) error {
		responses.put(tx, key, response)
		return nil
	}))
}

func (c responseCache) Delete(key string) { c.Set(key, nil) }
