package cluster

import (
	"sync/atomic"
	"time"
)

// apiURLPollInterval is how often a node asks the other members for the URLs of their APIs.
const apiURLPollInterval = 5 * time.Second

// An APIEndpoint says where clients reach a member's API.
type APIEndpoint struct {
	ID string
	// URL is the member's [Config.APIURL], or "" if it has not told this process yet.
	URL string
}

// APIEndpoints returns the endpoint of every member, without asking them.
func (n *Node) APIEndpoints() []APIEndpoint {
	var list []APIEndpoint
	for _, m := range n.Members.list() {
		url := n.apiURLs.get(m.ID)
		if m.ID == n.config.ID {
			url = n.config.APIURL
		}
		list = append(list, APIEndpoint{m.ID, url})
	}
	return list
}

// apiURLs holds the URL that each of the other members last reported. The zero value is empty.
type apiURLs struct {
	byID atomic.Pointer[map[string]string]
}

func (u *apiURLs) get(id string) string {
	if byID := u.byID.Load(); byID != nil {
		return (*byID)[id]
	}
	return ""
}

// runAPIURLPoller keeps n.apiURLs current. It periodically asks the other members for the URLs of
// their APIs. If a member does not respond, the URL that it last reported stays.
func (n *Node) runAPIURLPoller() {
	for range ticks(n.ctx, apiURLPollInterval) {
		others := n.Members.listOthers()
		byID := pollMembers[string](n.ctx, n.Members, others, rpcAPIURL, struct{}{})
		for _, m := range others {
			if _, ok := byID[m.ID]; !ok {
				byID[m.ID] = n.apiURLs.get(m.ID)
			}
		}
		n.apiURLs.byID.Store(&byID)
	}
}
