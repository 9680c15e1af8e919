//! The form that requests and replies have inside a node and between nodes.
