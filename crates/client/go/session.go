package meridian

import (
	"slices"
	"sync"
)

const (
	sessionHeader    = "meridian-session-bin"
	maxSessionTokens = 8
)

// A Session makes its reads reflect its earlier reads and writes, on any node and at any
// consistency level. Up to eight of its calls run at once, and further ones wait.
type Session struct {
	client *Client
	// Concurrent calls leave one token each, and a node accepts only maxSessionTokens.
	running chan struct{}

	mu     sync.Mutex
	tokens []string
}

// Session starts a session, or resumes one from its [Session.Tokens].
func (c *Client) Session(tokens ...[]byte) *Session {
	return &Session{
		client:  c,
		running: make(chan struct{}, maxSessionTokens),
		tokens:  convert(tokens, func(token []byte) string { return string(token) }),
	}
}

// Table returns a handle whose reads and writes are part of the session.
func (s *Session) Table(name string) *Table {
	table := s.client.Table(name)
	table.session = s
	return table
}

// Tokens returns the state of the session, which another client can resume.
func (s *Session) Tokens() [][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return convert(s.tokens, func(token string) []byte { return []byte(token) })
}

func (s *Session) toSend() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.tokens) == 0 {
		return []string{""} // Asks for the first token.
	}
	return slices.Clone(s.tokens)
}

// answered replaces the tokens that a request carried with that of its response.
func (s *Session) answered(sent []string, token string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	isCovered := func(old string) bool { return old == token || slices.Contains(sent, old) }
	s.tokens = append(slices.DeleteFunc(s.tokens, isCovered), token)
}
