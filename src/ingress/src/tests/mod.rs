mod annotations;
mod cases;
mod reports;
mod world;
