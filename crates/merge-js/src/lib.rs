//! Runs JavaScript merge functions in QuickJS, with limits that are the same on every machine.
