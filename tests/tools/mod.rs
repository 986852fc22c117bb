//! The programs that operators run: `mqadmin`, `up`, `bench`, `demo` and the console.

mod admin;
mod apply;
mod bench;
mod changes;
mod chaos;
mod command_line;
mod console;
mod demo;
mod groups;
mod health;
mod init;
mod installation;
mod up;
